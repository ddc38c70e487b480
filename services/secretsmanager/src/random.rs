//! Random numbers for names and passwords.

use hearth_kit::Context;

/// Returns a generator of random numbers below a given limit. The limits are small, so the modulo
/// bias is less than one in 2^50.
pub(crate) fn below(cx: &Context) -> impl FnMut(usize) -> usize + '_ {
    |limit| {
        let mut bytes = [0; 8];
        cx.platform.fill_random(&mut bytes);
        let limit = u64::try_from(limit.max(1)).unwrap_or(u64::MAX);
        // Harmless: the remainder is less than a `usize` limit.
        usize::try_from(u64::from_le_bytes(bytes) % limit).unwrap_or(0)
    }
}
