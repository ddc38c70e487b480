//! The compression of the definitions that APIs store.

use std::cell::RefCell;
use std::io;

use flate2::{Compress, Compression, FlushCompress, Status};

/// The output buffer grows by this many bytes per step.
const STEP_BYTES: usize = 16 << 10;

thread_local! {
    /// One compressor per thread, reused across calls. A compressor allocates some hundred
    /// kilobytes of aligned memory, which glibc seldom reuses: with a new compressor for each
    /// write, creating 500 APIs left 25 to 50 MB allocated.
    static COMPRESSOR: RefCell<Compress> = RefCell::new(Compress::new(Compression::default(), false));
}

/// Compresses bytes as raw DEFLATE, without a header.
///
/// # Errors
/// The compressor fails.
pub fn deflate(bytes: &[u8]) -> io::Result<Vec<u8>> {
    COMPRESSOR.with_borrow_mut(|compressor| {
        compressor.reset();
        let mut packed = Vec::new();
        loop {
            packed.reserve(STEP_BYTES);
            let read = usize::try_from(compressor.total_in()).map_err(io::Error::other)?;
            let status =
                compressor.compress_vec(&bytes[read..], &mut packed, FlushCompress::Finish)?;
            if status == Status::StreamEnd {
                return Ok(packed);
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::DeflateDecoder;

    use super::*;

    #[test]
    fn values_of_all_sizes_are_read_again_one_after_the_other() {
        for numbers in [0, 100_000, 1] {
            let text: Vec<u8> = (0..numbers).flat_map(u32::to_le_bytes).collect();
            let (packed, mut unpacked) = (deflate(&text).unwrap(), Vec::new());
            let read = DeflateDecoder::new(&packed[..]).read_to_end(&mut unpacked);
            assert_eq!(read.unwrap(), text.len());
            assert_eq!(unpacked, text);
        }
    }
}
