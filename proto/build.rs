//! The build script. It compiles every `.proto` under `proto/` with protox, so that no protoc is
//! needed.

use std::path::{Path, PathBuf};

use prost::Message as _;

fn protos(dir: &Path, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    let mut entries: Vec<PathBuf> = std::fs::read_dir(dir)?
        .map(|e| e.map(|e| e.path()))
        .collect::<Result<_, _>>()?;
    entries.sort();
    for path in entries {
        if path.is_dir() {
            protos(&path, found)?;
        } else if path.extension().is_some_and(|e| e == "proto") {
            found.push(path);
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let mut files = Vec::new();
    protos(Path::new("proto"), &mut files)?;
    let descriptors = protox::compile(&files, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // Write a descriptor set for gRPC reflection that contains only the public package.
    let mut public = descriptors.clone();
    public
        .file
        .retain(|file| file.package() == "hearth.v1" || file.package().starts_with("google."));
    std::fs::write(out.join("hearth_v1.bin"), public.encode_to_vec())?;
    tonic_prost_build::configure()
        .bytes(".")
        // A fake service in a test implements only the methods that it needs. A real service denies
        // `clippy::missing_trait_methods`, so that it cannot leave one out.
        .generate_default_stubs(true)
        .boxed(".hearth.internal.v1.Response.report")
        .compile_fds(descriptors)?;
    Ok(())
}
