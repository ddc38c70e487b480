//! Tests of a whole gateway on loopback, with a scripted controller and scripted workers. HTTP and
//! gRPC requests are real.

mod audit;
mod cluster;
mod conservation;
mod drain;
mod grpc;
mod invocations;
mod logs;
mod operations;
mod pages;
mod resource_types;
mod slow_clients;
mod slow_workers;
mod unauthenticated;
mod wire;
mod worker;

/// Returns a zip archive with one file.
pub(crate) fn zip_with(name: &str, content: &[u8]) -> bytes::Bytes {
    use std::io::Write as _;
    let mut zip = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    let options = zip::write::SimpleFileOptions::default();
    zip.start_file(name, options).unwrap();
    zip.write_all(content).unwrap();
    zip.finish().unwrap().into_inner().into()
}
