//! Checks that read the source tree. They are one program, because each program is linked separately.

#![cfg(test)]

mod architecture;
mod documents;
mod identities;
mod plain_english;
mod untrusted_input;
