//! Thin safe wrappers over the system calls that neither std nor nix wraps safely. They are the
//! only `unsafe` code of Hearth.
//!
//! Each function does one system call and contains no policy. The callers are [`super::native`] and
//! [`super::redirect`].

pub(crate) mod block;
pub(crate) mod mount;
pub(crate) mod net;
pub(crate) mod notify;
pub(crate) mod process;

/// Returns the result of a system call, or `errno` if the result is negative.
fn check<T: Default + PartialOrd>(result: T) -> std::io::Result<T> {
    if result < T::default() {
        Err(std::io::Error::last_os_error())
    } else {
        Ok(result)
    }
}
