//! Tests with a scripted registry on loopback that rejects requests, lies, redirects and fails.
//! `tests/e2e/lambda/test_images.py` uses real registries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use hearth_core::ids::Digest;
use hearth_core::image::{Descriptor, Reference};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::{Registry, RegistryError, RegistryOptions};

/// The scripted responses for each request. The key is the path, followed by the `authorization`
/// header if there is one. The last response of a list is repeated for all further requests.
type Script = BTreeMap<String, VecDeque<ScriptedResponse>>;

#[derive(Clone)]
struct ScriptedResponse {
    status: u16,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
}

fn scripted(status: u16, body: impl Into<Vec<u8>>) -> ScriptedResponse {
    ScriptedResponse {
        status,
        headers: Vec::new(),
        body: body.into(),
    }
}

impl ScriptedResponse {
    fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}

#[derive(Clone, Default)]
struct ScriptedRegistry {
    script: Arc<Mutex<Script>>,
    host: String,
}

impl ScriptedRegistry {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let this = Self {
            host: listener.local_addr().unwrap().to_string(),
            ..Self::default()
        };
        let script = Arc::clone(&this.script);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve_one(stream, Arc::clone(&script)));
            }
        });
        this
    }

    /// Sets the responses to a path, or to a path with an authorization after it.
    fn on(&self, key: &str, responses: impl IntoIterator<Item = ScriptedResponse>) -> &Self {
        let responses = responses.into_iter().collect();
        self.script.lock().insert(key.to_owned(), responses);
        self
    }

    fn reference(&self, rest: &str) -> Reference {
        format!("{}/{rest}", self.host).parse().unwrap()
    }

    fn options(&self) -> RegistryOptions {
        RegistryOptions {
            plain_http: vec![self.host.clone()],
            ..RegistryOptions::default()
        }
    }
}

/// Serves one request. A connection that does not start with plain HTTP is closed.
async fn serve_one(mut stream: TcpStream, script: Arc<Mutex<Script>>) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            Ok(byte) if !head.is_empty() || byte == b'G' => head.push(byte),
            Ok(_) | Err(_) => return,
        }
    }
    let output = reply(&script, &String::from_utf8(head).unwrap());
    let _ = stream.write_all(&output).await;
}

fn reply(script: &Mutex<Script>, head: &str) -> Vec<u8> {
    let path = head.split(' ').nth(1).unwrap();
    let authorization = head
        .lines()
        .find_map(|line| line.strip_prefix("authorization: "));
    let key = match authorization {
        Some(value) => format!("{path} {value}"),
        None => path.to_owned(),
    };
    let mut script = script.lock();
    // A response for requests without an authorization also applies to those with one.
    let key = if script.contains_key(&key) {
        key.as_str()
    } else {
        path
    };
    let output = match script.get_mut(key) {
        Some(responses) if responses.len() > 1 => responses.pop_front().unwrap(),
        Some(responses) => responses[0].clone(),
        None => scripted(404, ""),
    };
    let mut text = format!(
        "HTTP/1.1 {} x\r\nconnection: close\r\ncontent-length: {}\r\n",
        output.status,
        output.body.len()
    );
    for (name, value) in &output.headers {
        text.push_str(&format!("{name}: {value}\r\n"));
    }
    [text.as_bytes(), b"\r\n", &output.body].concat()
}

fn digest(bytes: &[u8]) -> Digest {
    Digest(Sha256::digest(bytes).into())
}

/// Builds a manifest without layers, and puts its configuration into the repository `fn`.
fn image(registry: &ScriptedRegistry) -> Vec<u8> {
    let file = br#"{"os":"linux","architecture":"amd64","rootfs":{"diff_ids":[]}}"#;
    let config = digest(file);
    registry.on(
        &format!("/v2/fn/blobs/sha256:{config}"),
        [scripted(200, *file)],
    );
    format!(
        r#"{{"schemaVersion":2,"config":{{"mediaType":"application/vnd.oci.image.config.v1+json","digest":"sha256:{config}","size":{}}},"layers":[]}}"#,
        file.len()
    )
    .into_bytes()
}

async fn pull(options: RegistryOptions, reference: &Reference) -> Result<Digest, RegistryError> {
    let registry = Registry::new(options);
    registry
        .image(reference, "amd64")
        .await
        .map(|image| image.digest)
}

#[tokio::test]
async fn a_tag_becomes_a_digest_and_a_false_one_is_rejected() {
    let registry = ScriptedRegistry::start().await;
    let manifest = image(&registry);
    let (expected, other) = (digest(&manifest), digest(b"other"));
    registry
        .on("/v2/fn/manifests/1", [scripted(200, manifest.clone())])
        .on(
            "/v2/fn/manifests/2",
            [scripted(200, manifest.clone())
                .with("Docker-Content-Digest", format!("sha256:{other}"))],
        )
        .on(
            &format!("/v2/fn/manifests/sha256:{other}"),
            [scripted(200, manifest)],
        );
    let options = registry.options();
    assert_eq!(
        pull(options.clone(), &registry.reference("fn:1"))
            .await
            .unwrap(),
        expected
    );
    for lie in ["fn:2".to_owned(), format!("fn@sha256:{other}")] {
        let error = pull(options.clone(), &registry.reference(&lie))
            .await
            .unwrap_err();
        assert!(matches!(error, RegistryError::Digest { .. }), "{error}");
    }
    let error = pull(options, &registry.reference("fn:3"))
        .await
        .unwrap_err();
    assert!(matches!(error, RegistryError::NotFound { .. }), "{error}");
    let tls = pull(RegistryOptions::default(), &registry.reference("fn:1"))
        .await
        .unwrap_err();
    assert!(
        matches!(tls, RegistryError::Unreachable { .. }),
        "plain HTTP only where it is allowed"
    );
}

#[tokio::test]
async fn a_token_is_fetched_with_the_password_of_the_registry() {
    let registry = ScriptedRegistry::start().await;
    let manifest = image(&registry);
    let challenge = format!(
        "Bearer realm=\"http://{}/token\",service=\"s\"",
        registry.host
    );
    let token = "/token?service=s&scope=repository%3Afn%3Apull";
    registry
        .on(
            "/v2/fn/manifests/1",
            [scripted(401, "").with("WWW-Authenticate", &challenge)],
        )
        .on(token, [scripted(401, "")])
        .on(
            &format!("{token} Basic bWU6aHVzaA=="),
            [scripted(200, r#"{"token":"t"}"#)],
        )
        .on("/v2/fn/manifests/1 Bearer t", [scripted(200, manifest)]);
    let reference = registry.reference("fn:1");
    let mut options = registry.options();
    let denied = pull(options.clone(), &reference).await.unwrap_err();
    assert!(matches!(denied, RegistryError::Denied { .. }), "{denied}");
    let file = tempfile::NamedTempFile::new().unwrap();
    options.credentials = file.path().to_owned();
    let unusable = pull(options.clone(), &reference).await.unwrap_err();
    assert!(
        matches!(unusable, RegistryError::Credentials { .. }),
        "{unusable}"
    );
    let text = format!(
        r#"{{"auths":{{"{}":{{"username":"me","password":"hush"}}}}}}"#,
        registry.host
    );
    std::fs::write(file.path(), text).unwrap();
    pull(options.clone(), &reference).await.unwrap();
    // The ECR login, which clients use for pushes, also works for pulls.
    options.ecr_login = std::mem::take(&mut options.credentials);
    pull(options.clone(), &reference).await.unwrap_err();
    options.ecr.clone_from(&registry.host);
    pull(options, &reference).await.unwrap();
}

#[tokio::test]
async fn a_busy_token_server_is_asked_again_and_its_token_is_kept() {
    let registry = ScriptedRegistry::start().await;
    let manifest = image(&registry);
    let challenge = format!("Bearer realm=\"http://{}/token\"", registry.host);
    let rejection = scripted(401, "").with("WWW-Authenticate", &challenge);
    let blob = Descriptor {
        digest: digest(b"layer"),
        size_bytes: 5,
    };
    let layer = format!("/v2/fn/blobs/sha256:{}", blob.digest);
    let token = [
        scripted(429, ""),
        scripted(200, r#"{"token":"t"}"#),
        scripted(401, ""),
    ];
    registry
        .on("/token?scope=repository%3Afn%3Apull", token)
        .on("/v2/fn/manifests/1", [rejection.clone()])
        .on("/v2/fn/manifests/1 Bearer t", [scripted(200, manifest)])
        .on(&layer, [rejection])
        .on(&format!("{layer} Bearer t"), [scripted(200, "layer")]);
    let client = Registry::new(registry.options());
    let reference = registry.reference("fn:1");
    client.image(&reference, "amd64").await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("layer");
    client.layer(&reference, &blob, &path).await.unwrap();
    // If the registry no longer accepts a token, the client fetches a new one.
    registry.on(&format!("{layer} Bearer t"), [scripted(401, "")]);
    registry.on(&layer, [scripted(200, "layer")]);
    client.layer(&reference, &blob, &path).await.unwrap();
}

#[tokio::test]
async fn a_password_does_not_go_to_a_token_server_without_tls() {
    let registry = ScriptedRegistry::start().await;
    let challenge = "Bearer realm=\"http://127.0.0.1:1/token\"";
    registry.on(
        "/v2/fn/manifests/1",
        [scripted(401, "").with("WWW-Authenticate", challenge)],
    );
    let error = pull(registry.options(), &registry.reference("fn:1"))
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("token server uses plain HTTP"),
        "{error}"
    );
}

#[tokio::test]
async fn the_ca_file_is_read_again_when_it_is_created_or_replaced() {
    let registry = ScriptedRegistry::start().await;
    let manifest = image(&registry);
    registry.on("/v2/fn/manifests/1", [scripted(200, manifest)]);
    let dir = tempfile::tempdir().unwrap();
    let options = RegistryOptions {
        ca: dir.path().join("ca.pem"),
        ..registry.options()
    };
    let client = Registry::new(options.clone());
    let reference = registry.reference("fn:1");
    let error = client.image(&reference, "amd64").await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains("registries.ca cannot be used"), "{text}");
    // An empty CA file is valid, which is enough for this test.
    std::fs::write(&options.ca, "").unwrap();
    client.image(&reference, "amd64").await.unwrap();
    std::fs::write(&options.ca, "-----BEGIN CERTIFICATE-----\n").unwrap();
    let error = client.image(&reference, "amd64").await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains("registries.ca cannot be used"), "{text}");
    // The file may be missing for a moment while it is replaced.
    std::fs::remove_file(&options.ca).unwrap();
    client.image(&reference, "amd64").await.unwrap();
}

#[tokio::test]
async fn mirrors_are_asked_first_and_passed_over_when_they_fail() {
    let (mirror, registry) = (
        ScriptedRegistry::start().await,
        ScriptedRegistry::start().await,
    );
    let manifest = image(&registry);
    registry.on(
        "/v2/fn/manifests/1",
        [scripted(503, ""), scripted(200, manifest.clone())],
    );
    let mut options = registry.options();
    options.plain_http.push(mirror.host.clone());
    options
        .mirrors
        .insert(registry.host.clone(), vec![mirror.host.clone()]);
    // The mirror has no images, and the registry fails once.
    assert_eq!(
        pull(options.clone(), &registry.reference("fn:1"))
            .await
            .unwrap(),
        digest(&manifest)
    );
    let other = [&manifest[..], b" "].concat();
    image(&mirror);
    mirror.on("/v2/fn/manifests/1", [scripted(200, other.clone())]);
    assert_eq!(
        pull(options, &registry.reference("fn:1")).await.unwrap(),
        digest(&other)
    );
}

#[tokio::test]
async fn a_layer_is_what_its_descriptor_says_or_rejected() {
    let registry = ScriptedRegistry::start().await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("layer");
    let content = vec![7; 3 << 20];
    let blob = Descriptor {
        digest: digest(&content),
        size_bytes: content.len() as u64,
    };
    let key = format!("/v2/fn/blobs/sha256:{}", blob.digest);
    let reference = registry.reference("fn:1");
    let client = Registry::new(registry.options());
    let to_store = |url: &str| scripted(307, "").with("Location", url);
    registry
        .on("/store", [scripted(200, content.clone())])
        .on(&key, [to_store("/store")]);
    client.layer(&reference, &blob, &path).await.unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), content);
    for wrong in [
        content[1..].to_vec(),
        [&content[..], b"x"].concat(),
        vec![8; content.len()],
    ] {
        registry.on(&key, [scripted(200, wrong)]);
        let error = client.layer(&reference, &blob, &path).await.unwrap_err();
        assert!(matches!(error, RegistryError::Digest { .. }), "{error}");
    }
    registry.on(&key, [to_store("http://127.0.0.1:1/store")]);
    let error = client.layer(&reference, &blob, &path).await.unwrap_err();
    assert!(
        error.to_string().contains("redirect to plain HTTP"),
        "{error}"
    );
}
