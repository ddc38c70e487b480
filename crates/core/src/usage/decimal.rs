//! Fixed-point decimals stored as integers, so that sums are exact.

/// The number of decimal places of a usage quantity. With 13, one megabyte-millisecond
/// (0.0000009765625 GB-seconds) is exact.
pub const QUANTITY: u32 = 13;
/// The number of decimal places of a price.
pub const PRICE: u32 = 12;
/// The number of decimal places of a cost, which is a quantity multiplied by a price.
pub const COST: u32 = QUANTITY + PRICE;
/// The number of decimal places with which costs are shown, the same as AWS uses.
pub const SHOWN: u32 = 10;

/// Parses a non-negative decimal number into a fixed-point integer with `decimals` places. Further
/// places are truncated.
pub fn read(text: &str, decimals: u32) -> Option<u128> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let width = usize::try_from(decimals).ok()?;
    let part = part.get(..width).unwrap_or(part);
    let digits = format!("{whole}{part:0<width$}");
    digits.parse().ok().filter(|_| !whole.is_empty())
}

/// Returns the text of a number, rounded to `shown` decimals.
pub fn rounded(number: u128, decimals: u32, shown: u32) -> String {
    let cut = 10_u128.pow(decimals.saturating_sub(shown));
    let number = number.saturating_add(cut / 2) / cut;
    let unit = 10_u128.pow(shown);
    let width = usize::try_from(shown).expect("a number of digits is small");
    format!("{}.{:0width$}", number / unit, number % unit)
}

/// Does the same as [`rounded`], without trailing zeros.
pub fn text(number: u128, decimals: u32, shown: u32) -> String {
    let text = rounded(number, decimals, shown);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_and_shown_without_loss() {
        let table = [
            ("0", Some(0), "0"),
            ("100", Some(1_000_000), "100"),
            ("0.0305", Some(305), "0.031"),
            ("2.00049", Some(20_004), "2"),
            ("", None, ""),
            ("-1", None, ""),
            ("NaN", None, ""),
        ];
        for (issued, number, shown) in table {
            assert_eq!(read(issued, 4), number, "{issued}");
            if let Some(number) = number {
                assert_eq!(text(number, 4, 3), shown);
            }
        }
        assert_eq!(rounded(1_996, 3, 2), "2.00");
        assert_eq!(rounded(u128::MAX, COST, SHOWN).len(), 14 + 1 + 10);
    }
}
