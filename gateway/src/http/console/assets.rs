//! The console's files. They come from a tar archive in which each file is compressed with gzip.

use std::collections::HashMap;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::OnceLock;

use bytes::Bytes;
use flate2::read::GzDecoder;
use http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, VARY};
use http::{HeaderMap, HeaderValue, Response};

/// The archive that `scripts/build-console` writes.
static EMBEDDED: &[u8] = include_bytes!("../../../../console/dist.tar");

pub(super) const INDEX: &str = "index.html";

#[derive(Debug)]
struct Asset {
    gzip: Bytes,
    /// The content for clients without gzip. It is decompressed when the first one asks.
    plain: OnceLock<Option<Bytes>>,
}

/// The files by their paths, such as `assets/index-1a2b.js`.
#[derive(Debug)]
pub(super) struct Assets(HashMap<String, Asset>);

impl Assets {
    /// Indexes an archive, or else the embedded one. Blocks.
    pub(super) fn load(file: Option<&Path>) -> io::Result<Self> {
        let archive = match file {
            Some(file) => std::fs::read(file)?.into(),
            None => Bytes::from_static(EMBEDDED),
        };
        let mut files = HashMap::new();
        for entry in tar::Archive::new(&*archive).entries()? {
            let entry = entry?;
            let content = || {
                let rest = archive.get(usize::try_from(entry.raw_file_position()).ok()?..)?;
                rest.get(..usize::try_from(entry.size()).ok()?)
            };
            let gzip = archive.slice_ref(content().ok_or(io::ErrorKind::UnexpectedEof)?);
            if let Some(name) = entry.path()?.to_string_lossy().strip_suffix(".gz") {
                let plain = OnceLock::new();
                files.insert(name.to_owned(), Asset { gzip, plain });
            }
        }
        if !files.contains_key(INDEX) {
            return Err(io::Error::other("it has no index.html.gz"));
        }
        Ok(Self(files))
    }

    pub(super) fn respond(&self, name: &str, request: &HeaderMap) -> Option<Response<Bytes>> {
        let asset = self.0.get(name)?;
        // The names of all other files contain a hash of their content.
        let caching = match name {
            INDEX => "no-cache",
            _ => "public, max-age=31536000, immutable",
        };
        let response = Response::builder()
            .header(CONTENT_TYPE, content_type(name))
            .header(CACHE_CONTROL, caching)
            .header(VARY, "accept-encoding, authorization");
        if request.get_all(ACCEPT_ENCODING).iter().any(accepts_gzip) {
            let response = response.header(CONTENT_ENCODING, "gzip");
            // Harmless: all headers are constants.
            return response.body(asset.gzip.clone()).ok();
        }
        let plain = asset.plain.get_or_init(|| {
            let mut plain = Vec::new();
            GzDecoder::new(&*asset.gzip)
                .read_to_end(&mut plain)
                .inspect_err(
                    |error| tracing::warn!(name, %error, "a file of the console is damaged"),
                )
                .ok()?;
            Some(plain.into())
        });
        // Harmless: all headers are constants.
        response.body(plain.clone()?).ok()
    }
}

fn accepts_gzip(header: &HeaderValue) -> bool {
    // Harmless: a client with an unreadable header gets the uncompressed file.
    header.to_str().unwrap_or("").split(',').any(|entry| {
        let (coding, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
        coding.trim() == "gzip" && weight.contains(|digit| matches!(digit, '1'..='9'))
    })
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next().unwrap_or_default() {
        "css" => "text/css; charset=utf-8",
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "md" | "txt" => "text/plain; charset=utf-8",
        "png" => "image/png",
        "svg" => "image/svg+xml",
        "woff2" => "font/woff2",
        _ => "application/octet-stream",
    }
}
