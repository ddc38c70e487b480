//! DynamoDB's numbers: up to 38 significant digits, with a magnitude from 1E-130 to below 1E+126.
//! Source: <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/Constraints.html>

use std::cmp::Ordering;
use std::str::FromStr;

use bigdecimal::{BigDecimal, Zero as _};

const DIGITS_MAX: usize = 38;
/// The range of the exponent, for a number that is written as `0.DIGITS` times a power of ten.
const EXPONENT_MIN: i64 = -129;
const EXPONENT_MAX: i64 = 126;
/// The longest text that is parsed. The time for that grows with the square of its length.
const TEXT_MAX_BYTES: usize = 1_024;
const TOO_PRECISE: &str = "Attempting to store more than 38 significant digits in a Number";

/// A number, as the text that AWS returns for it: without an exponent and without needless zeros.
/// So equal numbers have equal texts, and only arithmetic needs a conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Number(Box<str>);

impl FromStr for Number {
    /// AWS's message.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > TEXT_MAX_BYTES {
            return Err(TOO_PRECISE.to_owned());
        }
        let malformed = || format!("The parameter cannot be converted to a numeric value: {text}");
        let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let mantissa = unsigned.split(['e', 'E']).next().unwrap_or_default();
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        if !is_digits(whole) || !is_digits(fraction) || whole.len() + fraction.len() == 0 {
            return Err(malformed());
        }

        let is_canonical = mantissa.len() == unsigned.len()
            && mantissa.len() <= DIGITS_MAX
            && !text.starts_with('+')
            && text != "-0"
            && (whole == "0" || whole.starts_with(|digit| digit != '0'))
            && (whole == mantissa || fraction.ends_with(|digit| digit != '0'));
        if is_canonical {
            return Ok(Self(text.into()));
        }
        Self::from_decimal(&text.parse().map_err(|_| malformed())?)
    }
}

impl From<u64> for Number {
    fn from(value: u64) -> Self {
        Self(value.to_string().into())
    }
}

impl Number {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// # Errors
    /// The exact result is not a valid number. It is never rounded.
    pub(crate) fn add(&self, other: &Self) -> Result<Self, String> {
        Self::from_decimal(&(self.to_decimal() + other.to_decimal()))
    }

    /// # Errors
    /// As [`Self::add`].
    pub(crate) fn subtract(&self, other: &Self) -> Result<Self, String> {
        Self::from_decimal(&(self.to_decimal() - other.to_decimal()))
    }

    pub(crate) fn is_negative(&self) -> bool {
        self.0.starts_with('-')
    }

    /// Returns the significant digits and the exponent of the form `0.DIGITS` times a power of ten.
    /// Zero has no digits.
    pub(crate) fn digits_and_exponent(&self) -> (String, isize) {
        let (whole, fraction) = self.parts();
        let all = [whole, fraction].concat();
        let exponent =
            all.trim_start_matches('0').len().cast_signed() - fraction.len().cast_signed();
        (all.trim_matches('0').to_owned(), exponent)
    }

    /// Returns the bytes for which the number counts: one for each two digits on either side of the
    /// point, one for the exponent, and one for a negative sign.
    pub(crate) fn size(&self) -> usize {
        let (whole, fraction) = match self.parts() {
            ("0", fraction) => ("", fraction.trim_start_matches('0')),
            (whole, "") => (whole.trim_end_matches('0'), ""),
            parts => parts,
        };
        whole.len().div_ceil(2) + fraction.len().div_ceil(2) + 1 + usize::from(self.is_negative())
    }

    /// Returns the digits before and after the point.
    fn parts(&self) -> (&str, &str) {
        let unsigned = self.0.trim_start_matches('-');
        unsigned.split_once('.').unwrap_or((unsigned, ""))
    }

    fn to_decimal(&self) -> BigDecimal {
        self.0.parse().expect("the text is a decimal number")
    }

    fn from_decimal(value: &BigDecimal) -> Result<Self, String> {
        if value.is_zero() {
            return Ok(0.into());
        }
        // The exponent is checked first, because a plain text has as many zeros as it says.
        let digits = value.digits().cast_signed();
        let exponent = digits.saturating_sub(value.fractional_digit_count());
        if exponent > EXPONENT_MAX {
            return Err("Number overflow. Attempting to store a number with magnitude larger than supported range".to_owned());
        }
        if exponent < EXPONENT_MIN {
            return Err("Number underflow. Attempting to store a number with magnitude smaller than supported range".to_owned());
        }

        let value = value.normalized();
        if value.digits() > DIGITS_MAX as u64 {
            return Err(TOO_PRECISE.to_owned());
        }
        Ok(Self(value.to_plain_string().into()))
    }
}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        let (own, others) = (self.parts(), other.parts());
        let by_magnitude = (own.0.len(), own).cmp(&(others.0.len(), others));
        match (self.is_negative(), other.is_negative()) {
            (false, false) => by_magnitude,
            (true, true) => by_magnitude.reverse(),
            (true, false) => Ordering::Less,
            (false, true) => Ordering::Greater,
        }
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(text: &str) -> Number {
        text.parse().unwrap()
    }

    #[test]
    fn each_value_has_one_text() {
        for (texts, expected) in [
            ("0 -0 +0 0.0 -0.00 0e1000 .0 0.", "0"),
            ("150 1.5E2 +150 0150 150. 150.00 15e+1", "150"),
            ("-0.05 -.05 -5e-2 -00.050", "-0.05"),
        ] {
            for text in texts.split(' ') {
                assert_eq!(number(text).as_str(), expected, "{text}");
            }
        }
    }

    #[test]
    fn malformed_and_unsupported_numbers_are_rejected() {
        let too_precise = "1".repeat(39);
        let texts = "|-|.|1.2.3|.-5|1_0| 1|1 |e5|1e|1e1.5|--1|NaN|0x1|1e126|-1e126|1e-131|1e99999999999|\
            1e-9223372036854775807|1e99999999999999999999999999999999999999999";
        for text in texts.split('|').chain([too_precise.as_str()]) {
            assert!(text.parse::<Number>().is_err(), "{text}");
        }
        for text in ["9.9999999999999999999999999999999999999E+125", "-1e-130"] {
            assert!(text.parse::<Number>().is_ok(), "{text}");
        }
    }

    #[test]
    fn numbers_sort_by_value() {
        let sorted = "-1e125 -10 -9.5 -9 -0.5 -1e-130 0 1e-130 0.05 0.5 1 1.5 9 10 1e125";
        let sorted: Vec<Number> = sorted.split(' ').map(number).collect();
        assert!(sorted.is_sorted_by(|one, next| one < next));
    }

    #[test]
    fn arithmetic_is_exact_or_fails() {
        assert_eq!(number("0.1").add(&number("0.2")), Ok(number("0.3")));
        assert_eq!(
            number("1e-130").subtract(&number("1e-130")),
            Ok(number("0"))
        );
        assert!(number("1e38").add(&number("1")).is_err());
        assert!(number("9e125").add(&number("9e125")).is_err());
    }
}
