//! Makes a sandbox trust the cluster's CA. The worker copies the trust stores of a root file system,
//! adds the CA, and mounts the copies over the originals. So an image keeps its own CAs, and a pack
//! can be shared by clusters.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hearth_core::bounded::cache::Cache;
use hearth_node::blocking;
use hearth_node::client_tls::trust_store::{BUNDLE_PATHS, JAVA_PATHS, java_store, pem_bundle};
use parking_lot::Mutex;

use crate::code::image::find_file;
use crate::sandbox::driver::{CERTIFICATE, Mount};

/// The largest trust store that is copied, in bytes. Mozilla's list has about 220 kB.
const STORE_MAX_BYTES: u64 = 4 << 20;
/// The maximum number of roots whose trust stores are remembered.
const CACHED_MAX: usize = 4_096;
/// The option that makes Node.js read the system's trust store, at its first TLS connection.
/// `NODE_EXTRA_CA_CERTS` is read at every start instead, which costs Node.js 20 about 60 ms.
const NODE_OPTION: &str = "--use-openssl-ca";

/// A root file system whose trust stores are needed.
#[derive(Clone, Debug)]
pub(crate) struct TrustRequest {
    pub(crate) root: PathBuf,
    /// The directory for the copies.
    pub(crate) dir: PathBuf,
    /// The value of `JAVA_HOME`, if the root has one.
    pub(crate) java_home: Option<String>,
    /// Whether the root is a container image, which may have Node.js at any path.
    pub(crate) is_image: bool,
}

/// The mounts and variables with which the programs of one root trust the CA.
#[derive(Debug, Default)]
pub(crate) struct TrustStores {
    pub(crate) mounts: Vec<Mount>,
    /// The variables that name the bundle, for libraries that have a list of CAs of their own.
    variables: Vec<(String, String)>,
    has_node: bool,
}

impl TrustStores {
    /// Adds the variables to an environment. Those that the function sets itself stay as they are.
    pub(crate) fn add_variables(&self, env: &mut Vec<(String, String)>) {
        for variable in &self.variables {
            if env.iter().all(|(name, _)| *name != variable.0) {
                env.push(variable.clone());
            }
        }
        if !self.has_node {
            return;
        }
        match env.iter_mut().find(|(name, _)| name == "NODE_OPTIONS") {
            // Node.js rejects two options that choose a trust store.
            Some((_, options)) if options.contains("-ca") && options.contains("--use-") => {}
            Some((_, options)) => *options += &format!(" {NODE_OPTION}"),
            None => env.push(("NODE_OPTIONS".to_owned(), NODE_OPTION.to_owned())),
        }
    }
}

/// The inputs from which trust stores were written: the root's inode and change time, and the CA.
type StoreVersion = (u64, i64, Arc<str>);

/// The trust stores that this worker has written, by their directory.
#[derive(Debug, Default)]
pub(super) struct TrustCache {
    known: Cache<PathBuf, (StoreVersion, Arc<TrustStores>), CACHED_MAX>,
    writing: Arc<Mutex<()>>,
}

impl TrustCache {
    /// Returns the trust stores of a root. They are written if the root or the CA has changed.
    pub(super) async fn get(
        &self,
        request: TrustRequest,
        ca: Arc<str>,
    ) -> io::Result<Arc<TrustStores>> {
        let root = fs::metadata(&request.root)?;
        let version = (root.ino(), root.ctime_nsec(), Arc::clone(&ca));
        if let Some((_, stores)) = self.known.get(&request.dir).filter(|one| one.0 == version) {
            return Ok(stores);
        }
        let (dir, writing) = (request.dir.clone(), Arc::clone(&self.writing));
        let written = blocking::run(move || {
            let _turn = writing.lock();
            write(&request, &ca)
        });
        let stores = Arc::new(written.await.map_err(io::Error::other)??);
        self.known.insert(dir, (version, Arc::clone(&stores)));
        Ok(stores)
    }
}

/// Writes the copies of a root's trust stores, with the CA added. Blocks.
fn write(request: &TrustRequest, ca: &str) -> io::Result<TrustStores> {
    let TrustRequest { root, dir, .. } = request;
    fs::create_dir_all(dir)?;
    let mut bundles = read_stores(root, BUNDLE_PATHS.map(str::to_owned))?;
    if bundles.is_empty() {
        bundles.push((CERTIFICATE.into(), Vec::new()));
    }
    let bundle = bundles[0].0.to_string_lossy().into_owned();
    let homes = request
        .java_home
        .as_deref()
        .into_iter()
        .chain(["/var/lang"]);
    let in_homes = homes
        .flat_map(|home| ["lib", "jre/lib"].map(|lib| format!("{home}/{lib}/security/cacerts")));
    let java = read_stores(root, in_homes.chain(JAVA_PATHS.map(str::to_owned)))?;
    let bundles = bundles
        .into_iter()
        .map(|(path, old)| (path, Some(pem_bundle(&old, ca))));
    let java = java
        .into_iter()
        .map(|(path, old)| (path, java_store(&old, ca.as_bytes())));
    let mut mounts = Vec::new();
    for (target, content) in bundles.chain(java) {
        let Some(content) = content else { continue };
        let source = dir.join(mounts.len().to_string());
        overwrite(&source, &content)?;
        mounts.push(Mount {
            source,
            target,
            writable: false,
        });
    }
    let has = |program: &str| {
        let dirs = [
            "/var/lang/bin",
            "/usr/local/bin",
            "/usr/bin",
            "/opt/conda/bin",
        ];
        dirs.iter()
            .any(|dir| find_file(root, &format!("{dir}/{program}")).is_some())
    };
    let mut names = vec!["SSL_CERT_FILE"];
    // Only these two languages need the variables. With `AWS_CA_BUNDLE`, the SDK for Go would fail
    // in programs that bring their own HTTP client.
    if has("python3") || has("ruby") {
        names.extend(["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE"]);
    }
    Ok(TrustStores {
        mounts,
        variables: names
            .iter()
            .map(|name| ((*name).to_owned(), bundle.clone()))
            .collect(),
        has_node: request.is_image || has("node"),
    })
}

/// Returns the distinct files at these paths of a root, each with its path without symbolic links.
fn read_stores(
    root: &Path,
    paths: impl IntoIterator<Item = String>,
) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut stores: Vec<(PathBuf, Vec<u8>)> = Vec::new();
    for path in paths.into_iter().filter_map(|path| find_file(root, &path)) {
        // Other file systems are mounted at these directories, and hide the root's own files.
        let is_hidden = ["/dev", "/proc", "/sys", "/tmp"]
            .iter()
            .any(|dir| path.starts_with(dir));
        if is_hidden || stores.iter().any(|(known, _)| *known == path) {
            continue;
        }
        let mut content = Vec::new();
        let file = File::open(root.join(path.strip_prefix("/").unwrap_or(&path)))?;
        if file.take(STORE_MAX_BYTES + 1).read_to_end(&mut content)? as u64 <= STORE_MAX_BYTES {
            stores.push((path, content));
        }
    }
    Ok(stores)
}

/// Replaces a file's content in place, because prepared sandboxes have the file mounted already.
fn overwrite(path: &Path, content: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    let mut file = File::options()
        .create(true)
        .write(true)
        .truncate(false)
        .open(path)?;
    file.write_all(content)?;
    file.set_len(content.len() as u64)?;
    file.set_permissions(Permissions::from_mode(0o644))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn an_image_keeps_its_own_cas_and_its_links_do_not_reach_the_host() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("root");
        for dir in ["etc/ssl/certs", "etc/pki/tls", "own"] {
            fs::create_dir_all(root.join(dir)).unwrap();
        }
        let request = TrustRequest {
            root: root.clone(),
            dir: temp.path().join("trust"),
            java_home: None,
            is_image: true,
        };
        symlink("/etc/passwd", root.join("etc/ssl/cert.pem")).unwrap();
        let stores = write(&request, "CA").unwrap();
        assert_eq!(stores.mounts[0].target, Path::new(CERTIFICATE));
        assert_eq!(fs::read(&stores.mounts[0].source).unwrap(), b"\nCA");

        fs::write(root.join("own/bundle"), "OWN").unwrap();
        symlink(
            "/own/bundle",
            root.join("etc/ssl/certs/ca-certificates.crt"),
        )
        .unwrap();
        symlink("../../../own/bundle", root.join("etc/pki/tls/cert.pem")).unwrap();
        let stores = write(&request, "CA").unwrap();
        let [mount] = &stores.mounts[..] else {
            panic!("{stores:?}");
        };
        assert_eq!(mount.target, Path::new("/own/bundle"));
        assert_eq!(fs::read(&mount.source).unwrap(), b"OWN\nCA");

        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let mut env = vec![pair("NODE_OPTIONS", "--enable-source-maps")];
        stores.add_variables(&mut env);
        let options = pair("NODE_OPTIONS", "--enable-source-maps --use-openssl-ca");
        assert_eq!(env, [options, pair("SSL_CERT_FILE", "/own/bundle")]);
    }
}
