//! The one HTTP client for URLs that tenants choose: API integrations, token issuers, subscriptions
//! and API destinations. `filter` checks each address after name resolution, and `internal` finds
//! the cluster's own ports. This module also relays requests to other gateways.

mod filter;
mod internal;
mod thumbprints;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use hearth_aws_protocol::proxy::request::{FORWARDED_FOR, FORWARDED_PROTO};
use hearth_core::bounded::cache::Cache;
use hearth_core::ids::AccountId;
use hearth_core::names::{API_PATH, ClusterNames, FUNCTION_URL_PATH, aws_service, host_name};
use hearth_iam::TrustedThumbprints;
use hearth_kit::{CallError, ResponsePrefix};
use hearth_node::client_tls::GATEWAY_SERVER_NAME;
use hearth_node::slots::Slots;
use hearth_node::{admin, own_ports};
use http::header::{HOST, SERVER};
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Body;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder, Url};
use tokio::sync::OnceCell;

pub(crate) use self::filter::Network;
use self::filter::OutboundFilter;
use crate::app::App;
use crate::options::Options;

/// The largest response that is read: "Payload size: 10 MB", from API Gateway's quotas.
const RESPONSE_MAX_BYTES: usize = 10 << 20;
/// The timeout for a whole response. No API integration takes longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of connection pools that are kept.
const CLIENTS_MAX: usize = 16;
/// The maximum number of gateways whose connections are kept.
const RELAY_CLIENTS_MAX: usize = 256;
/// The maximum number of concurrent requests that the gateway sends to the cluster itself.
/// The limit stops endless recursion if an API's integration points to the API itself.
const OWN_REQUESTS_MAX: usize = 256;
/// The path prefixes that identify the URLs of APIs and functions.
const APPLICATION_PATHS: [&str; 2] = [API_PATH, FUNCTION_URL_PATH];
/// The labels that identify the host names of APIs, functions and buckets.
const APPLICATION_LABELS: [&str; 5] = [
    ".execute-api.",
    ".lambda-url.",
    ".lambda-web.",
    ".s3.",
    ".s3-website.",
];
const DENIED: &str = "The gateway may not connect to this address.";

/// The outbound client of a gateway.
#[derive(Debug, Default)]
pub(crate) struct OutboundClient {
    filter: Arc<Mutex<OutboundFilter>>,
    /// Initialized once the filter has loaded the cluster's own ports.
    watching: OnceCell<()>,
    /// The HTTP clients, by target port. A DNS resolver is not told the port of a request, so each
    /// of the cluster's own ports needs a separate client, and all other ports share the client
    /// stored under port 0. Clients are created on demand, because reading the system's
    /// certificates is slow.
    clients: Cache<u16, Client, CLIENTS_MAX>,
    /// The clients for gateways, by `host:port`.
    relay_clients: Cache<String, Client, RELAY_CLIENTS_MAX>,
    /// The CA of the gateways, as PEM.
    relay_ca: OnceLock<String>,
    /// Whether the gateways serve no plain HTTP.
    requires_tls: bool,
    /// The address by which other gateways reach this one, and the ports that this one listens on.
    listener: OnceLock<(String, Vec<SocketAddr>)>,
    /// The slots for concurrent requests from this gateway to itself.
    own_requests: OnceLock<Slots>,
}

impl OutboundClient {
    pub(crate) fn new(options: &Options) -> Self {
        // Parse errors can be ignored, because `Options::validate` has already rejected invalid
        // entries.
        let listed = options.outbound_networks.iter().flat_map(|one| one.parse());
        let private = options.apis_reach_private.then_some(Network::Private);
        let web = Self {
            requires_tls: !options.plain_http,
            ..Self::default()
        };
        web.filter.lock().networks = listed.chain(private).collect();
        web.filter.lock().is_marked = Some(own_ports::is_marked);
        web
    }

    /// Returns the client of a gateway.
    pub(crate) fn from_app(app: &App) -> &Self {
        let web = app.parts.get::<Self>();
        web.expect("a gateway is created with its outbound client")
    }

    /// Waits until the filter has loaded the cluster's own ports, and returns the gateway's
    /// outbound client.
    pub(crate) async fn ready(app: &App) -> Result<&Self, CallError> {
        let stopping = || CallError::new("ServiceUnavailable", "The gateway is stopping.", 503);
        let (web, owned) = (Self::from_app(app), app.me.upgrade().ok_or_else(stopping)?);
        let watch = || Box::pin(internal::watch(owned));
        web.watching.get_or_init(watch).await;
        Ok(web)
    }

    /// Records the address by which other gateways reach this one, and the ports that it listens on.
    /// The first one is the client port.
    pub(crate) fn set_address(&self, address: String, ports: Vec<SocketAddr>) {
        // Harmless: a second call has the same values, because the gateway's addresses never
        // change.
        let _ = self.listener.set((address, ports));
    }

    /// Returns the address by which other gateways reach this one. It is empty until the gateway
    /// listens.
    pub(crate) fn address(&self) -> String {
        let address = self.listener.get().map(|(address, _)| address.clone());
        address.unwrap_or_default()
    }

    fn set_internal(&self, mut internal: Vec<SocketAddr>) {
        internal.extend(self.listener.get().into_iter().flat_map(|(_, ports)| ports));
        self.filter.lock().internal = internal;
    }

    /// Forwards a client's request to another gateway. The request keeps its `Host` header, because
    /// the client's signature contains it. TLS is used only where it is required, because the
    /// request of a client without TLS would otherwise count as `aws:SecureTransport`.
    pub(crate) async fn relay(
        &self,
        gateway: &str,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, CallError> {
        self.send_to_gateway(gateway, request, self.requires_tls)
            .await
    }

    async fn send_to_gateway(
        &self,
        gateway: &str,
        request: Request<Bytes>,
        uses_tls: bool,
    ) -> Result<Response<Bytes>, CallError> {
        let client = self.relay_client(gateway)?;
        let (mut parts, body) = request.into_parts();
        // A gateway may share its address with a trusted proxy, but must not speak for the client.
        for name in [FORWARDED_FOR, FORWARDED_PROTO] {
            parts.headers.remove(name);
        }
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let uri = if uses_tls {
            format!("https://{GATEWAY_SERVER_NAME}{path}").parse()
        } else {
            format!("http://{gateway}{path}").parse()
        };
        parts.uri =
            uri.map_err(|_| CallError::new("BadGateway", "The address is invalid.", 502))?;
        let prefix = parts.extensions.get().copied();
        let request = reqwest::Request::try_from(Request::from_parts(parts, body));
        send(&client, request.map_err(unreachable)?, prefix).await
    }

    /// Records the CA that signs the certificates of gateways.
    pub(crate) fn set_relay_ca(&self, ca: &str) {
        self.relay_ca.get_or_init(|| ca.to_owned());
    }

    fn relay_client(&self, gateway: &str) -> Result<Client, CallError> {
        if let Some(client) = self.relay_clients.get(gateway) {
            return Ok(client);
        }
        let ca = self.relay_ca.get().map_or("", String::as_str);
        let ca = Certificate::from_pem_bundle(ca.as_bytes()).map_err(unreachable)?;
        let client = builder()
            .tls_certs_only(ca)
            // HTTP/2 would take the host from the URL.
            .http1_only()
            .dns_resolver(GatewayResolver(gateway.to_owned()));
        let client = client.build().map_err(unreachable)?;
        self.relay_clients
            .insert(gateway.to_owned(), client.clone());
        Ok(client)
    }

    fn client(&self, port: u16) -> Result<Client, CallError> {
        let is_internal = self.filter.lock().is_internal_port(port);
        let port = if is_internal { port } else { 0 };
        if let Some(client) = self.clients.get(&port) {
            return Ok(client);
        }
        let filter = Arc::clone(&self.filter);
        let client = builder().dns_resolver(FilteringResolver { filter, port });
        let client = client.build().map_err(unreachable)?;
        self.clients.insert(port, client.clone());
        Ok(client)
    }

    /// Sends a request to a server that is trusted by a thumbprint. The connection is not pooled,
    /// because other accounts do not trust the server.
    async fn send_trusting(
        &self,
        trusted: TrustedThumbprints,
        port: u16,
        request: reqwest::Request,
    ) -> Result<Response<Bytes>, CallError> {
        let tls = thumbprints::client_config(trusted.0)
            .map_err(|error| CallError::new("BadGateway", error.to_string(), 502))?;
        let filter = Arc::clone(&self.filter);
        let client = builder().dns_resolver(FilteringResolver { filter, port });
        let client = client.tls_backend_preconfigured(tls).build();
        send(&client.map_err(unreachable)?, request, None).await
    }

    /// Sends a request and reads the response. A response with an error status is returned as it is.
    pub(crate) async fn fetch(
        &self,
        account: &AccountId,
        request: Request<Bytes>,
        names: &ClusterNames,
    ) -> Result<Response<Bytes>, CallError> {
        let denied = || CallError::new("AccessDenied", DENIED, 403);
        if has_dot_segment(request.uri().path()) {
            let text = "The path of the URL has a segment `.` or `..`.";
            return Err(CallError::new("InvalidEndpoint", text, 400));
        }
        let trusted = request.extensions().get::<TrustedThumbprints>();
        let trusted = trusted.filter(|trusted| !trusted.0.is_empty()).cloned();
        let prefix = request.extensions().get().copied();
        let request = reqwest::Request::try_from(request).map_err(unreachable)?;
        let port = request.url().port_or_known_default().ok_or_else(denied)?;
        let host = request.url().host_str().unwrap_or_default();
        let is_own_name = is_own_name(request.method(), request.url(), names);
        if is_own_name || self.is_own_application(request.url(), port).await {
            return self.send_to_self(account, request, prefix).await;
        }
        // Check a literal IP address here, because it bypasses the filtering resolver. The URL
        // parser has already normalized forms such as `http://2130706433` to `127.0.0.1`.
        // Harmless: any other host is a name, which the resolver filters.
        if let Ok(address) = host.trim_matches(['[', ']']).parse()
            && !self
                .filter
                .lock()
                .allows(SocketAddr::new(address, port), is_local)
        {
            return Err(denied());
        }
        // As on AWS, the system's CAs are trusted as well as the thumbprints.
        let response = match trusted.zip(request.try_clone()) {
            // Harmless: the request is repeated below with the system's CAs, which returns its own
            // error.
            Some((trusted, copy)) => self.send_trusting(trusted, port, copy).await.ok(),
            None => None,
        };
        let response = match response {
            Some(response) => response,
            None => send(&self.client(port)?, request, prefix).await?,
        };
        // Withhold responses from Hearth's admin server, recognized by the `Server` header. The
        // filter cannot block another node's admin port if it has a non-default number.
        match response.headers().get(SERVER) {
            Some(server) if server == admin::SERVER => Err(denied()),
            Some(_) | None => Ok(response),
        }
    }

    /// Whether a URL is that of a function, an API or a bucket, at a port of the cluster in an allowed network.
    async fn is_own_application(&self, url: &Url, port: u16) -> bool {
        let host = url.host_str().unwrap_or_default();
        let is_application = APPLICATION_PATHS
            .iter()
            .any(|path| url.path().starts_with(path))
            || APPLICATION_LABELS.iter().any(|label| host.contains(label));
        if !is_application || !self.filter.lock().is_internal_port(port) {
            return false;
        }
        // Resolve subdomains of localhost as `localhost`, because not every resolver knows them.
        let host = if host.ends_with(".localhost") {
            "localhost"
        } else {
            host
        };
        let addresses = internal::resolve(vec![format!("{host}:{port}")]).await;
        addresses
            .into_iter()
            .any(|address| self.filter.lock().is_allowed_node(address, is_local))
    }

    /// Sends a request to this gateway's client port, whichever port its URL has. It has no more
    /// rights there than any other client. It keeps its scheme, which policies may check.
    async fn send_to_self(
        &self,
        account: &AccountId,
        request: reqwest::Request,
        prefix: Option<ResponsePrefix>,
    ) -> Result<Response<Bytes>, CallError> {
        let listener = self
            .listener
            .get()
            .and_then(|(_, ports)| ports.first().copied());
        let permit = self
            .own_requests
            .get_or_init(|| Slots::new(OWN_REQUESTS_MAX))
            .try_acquire(account.as_str());
        let (mut listener, _permit) = listener.zip(permit).ok_or_else(|| {
            CallError::new(
                "BadGateway",
                "Too many requests to the cluster's own URLs are in flight. Try again.",
                502,
            )
        })?;
        if listener.ip().is_unspecified() {
            listener.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let body = request
            .body()
            .and_then(reqwest::Body::as_bytes)
            .map(Bytes::copy_from_slice);
        let mut forwarded = Request::builder()
            .method(request.method())
            .uri(request.url().as_str());
        if let Some(headers) = forwarded.headers_mut() {
            headers.clone_from(request.headers());
            headers.extend(
                request
                    .url()
                    .authority()
                    .try_into()
                    .ok()
                    .map(|host| (HOST, host)),
            );
        }
        if let Some(prefix) = prefix {
            forwarded = forwarded.extension(prefix);
        }
        let forwarded = forwarded.body(body.unwrap_or_default());
        let forwarded =
            forwarded.map_err(|_| CallError::new("BadGateway", "The URL is invalid.", 502))?;
        let uses_tls = self.requires_tls || request.url().scheme() == "https";
        self.send_to_gateway(&listener.to_string(), forwarded, uses_tls)
            .await
    }

    /// Checks the `host:port` servers of a non-HTTP protocol. Fails if one of them resolves to an
    /// address that is always denied.
    pub(crate) async fn check_servers(&self, servers: Vec<String>) -> Result<(), CallError> {
        let addresses = internal::resolve(servers).await;
        let is_denied = |address| self.filter.lock().always_denies(address, is_local);
        if addresses.into_iter().any(is_denied) {
            Err(CallError::new("AccessDenied", DENIED, 403))
        } else {
            Ok(())
        }
    }
}

/// Whether a path has a segment `.` or `..` in any encoding. The client or the server would resolve it,
/// so a value from an event or a request could leave the path into which a service has put it.
fn has_dot_segment(path: &str) -> bool {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let mut segments = decoded.split(['/', '\\']);
    segments.any(|segment| matches!(segment, "." | ".."))
}

/// Whether a request belongs to the cluster by its host name alone. No name server is asked for such
/// a name, because it would return an address of AWS.
fn is_own_name(method: &Method, url: &Url, names: &ClusterNames) -> bool {
    let host = host_name(url.host_str().unwrap_or_default());
    let is_served = match aws_service(&host) {
        // Authorizers may trust token issuers on AWS, whose keys are public. The cluster's own user
        // pools have responded before a request gets here.
        Some("cognito-idp") => *method != Method::GET || !url.path().contains("/.well-known/"),
        Some("eks") => *method != Method::GET || !host.starts_with("oidc.eks."),
        Some(_) => true,
        None => APPLICATION_LABELS.iter().any(|label| host.contains(label)),
    };
    is_served && names.leads_to_cluster(&host)
}

/// Whether an IP address belongs to this host. The test is to bind it, which works only for local
/// addresses.
fn is_local(address: IpAddr) -> bool {
    let bound = UdpSocket::bind((address, 0));
    !bound.is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

/// Returns a client builder with proxies and redirects disabled, because they would bypass the
/// filter. A redirect response is passed on to the API's client, as on AWS.
fn builder() -> ClientBuilder {
    Client::builder()
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(RESPONSE_TIMEOUT)
        .no_proxy()
        .redirect(Policy::none())
}

/// Sends a request, and reads the whole response or its prefix.
async fn send(
    client: &Client,
    request: reqwest::Request,
    prefix: Option<ResponsePrefix>,
) -> Result<Response<Bytes>, CallError> {
    let response = client.execute(request).await.map_err(unreachable)?;
    let response: Response<reqwest::Body> = response.into();
    let (parts, body) = response.into_parts();
    if let Some(prefix) = prefix {
        let read = read_prefix(body, prefix).await.map_err(unreachable)?;
        return Ok(Response::from_parts(parts, read));
    }
    let read = Limited::new(body, RESPONSE_MAX_BYTES).collect().await;
    let read = read.map_err(|error| CallError::new("BadGateway", error.to_string(), 502))?;
    Ok(Response::from_parts(parts, read.to_bytes()))
}

/// Reads the start of a body, and drops the rest.
pub(crate) async fn read_prefix<B: Body<Data = Bytes>>(
    body: B,
    ResponsePrefix(length): ResponsePrefix,
) -> Result<Bytes, B::Error> {
    let (mut body, mut content) = (std::pin::pin!(body), Vec::new());
    while content.len() < length
        && let Some(frame) = body.frame().await
    {
        if let Some(data) = frame?.data_ref() {
            content.extend_from_slice(&data[..data.len().min(length - content.len())]);
        }
    }
    Ok(content.into())
}

fn unreachable(error: reqwest::Error) -> CallError {
    CallError::new("BadGateway", error.without_url().to_string(), 502)
}

/// The resolver that returns only allowed addresses. The connection uses the addresses that were
/// checked, so a name cannot change its address in between.
struct FilteringResolver {
    filter: Arc<Mutex<OutboundFilter>>,
    port: u16,
}

impl Resolve for FilteringResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let (filter, port) = (Arc::clone(&self.filter), self.port);
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), port)).await?;
            let allowed = found.filter(|address| filter.lock().allows(*address, is_local));
            let allowed: Vec<SocketAddr> = allowed.collect();
            if allowed.is_empty() {
                return Err(DENIED.into());
            }
            Ok(Box::new(allowed.into_iter()) as Addrs)
        })
    }
}

/// Resolves every name to the `host:port` of one gateway. A URL without a port gets this one.
struct GatewayResolver(String);

impl Resolve for GatewayResolver {
    fn resolve(&self, _: Name) -> Resolving {
        let gateway = self.0.clone();
        Box::pin(async move {
            let found: Vec<SocketAddr> = tokio::net::lookup_host(gateway).await?.collect();
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::names::OtherServices;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Forms of loopback hosts, including plain integers: 2130706433 is 127.0.0.1.
    const LOOPBACK: [&str; 6] = [
        "127.0.0.1",
        "2130706433",
        "0x7f.1",
        "0177.0.0.1",
        "[::ffff:127.0.0.1]",
        "localhost",
    ];

    async fn serve(listener: TcpListener) {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = [0; 1024];
            let read = stream.read(&mut head).await.unwrap();
            let is_admin = head[..read].starts_with(b"GET /admin");
            let server = if is_admin { admin::SERVER } else { "other" };
            let response =
                format!("HTTP/1.1 204 OK\r\nconnection: close\r\nserver: {server}\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn no_spelling_of_a_denied_address_is_connected_to() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(serve(listener));
        let reaches = async |web: &OutboundClient, host: &str, path: &str| {
            let request = Request::get(format!("http://{host}:{}{path}", address.port()));
            web.fetch(
                &AccountId::platform(),
                request.body(Bytes::new()).unwrap(),
                &ClusterNames::default(),
            )
            .await
            .is_ok()
        };
        let public = OutboundClient::new(&Options::default());
        let private = OutboundClient::new(&Options {
            apis_reach_private: true,
            ..Options::default()
        });
        assert!(reaches(&private, "localhost", "/").await);
        assert!(reaches(&private, "2130706433", "/").await);
        assert!(!reaches(&private, "0.0.0.0", "/").await);
        assert!(!reaches(&private, "localhost", "/admin").await);
        for path in ["/a/../b", "/a/%2e%2E/b", "/a/..%2Fb", "/a\\..\\b"] {
            assert!(!reaches(&private, "localhost", path).await, "{path}");
        }
        let marker = own_ports::PortMarker::new(address.port());
        for host in LOOPBACK {
            assert!(!reaches(&private, host, "/").await, "{host}");
        }
        drop(marker);
        private.set_internal(vec![address]);
        for host in LOOPBACK {
            assert!(!reaches(&public, host, "/").await, "{host}");
            assert!(!reaches(&private, host, "/").await, "{host}");
        }
        let servers = vec![format!("localhost:{}", address.port())];
        assert!(private.check_servers(servers).await.is_err());
        server.abort();
    }

    #[test]
    fn host_names_of_aws_stay_in_the_cluster() {
        let forwarding = ClusterNames {
            other_services: OtherServices::Forward,
            ..ClusterNames::default()
        };
        for (url, expected) in [
            ("https://b.s3.us-east-1.amazonaws.com/key", [true, true]),
            ("https://B.S3.amazonaws.com.:8443/key", [true, true]),
            ("http://b.s3-website-us-east-1.amazonaws.com", [true, true]),
            ("https://sqs.us-east-1.amazonaws.com", [true, true]),
            ("https://a.lambda-url.us-east-1.on.aws", [true, true]),
            ("https://cognito-idp.us-east-1.amazonaws.com", [true, true]),
            ("https://athena.us-east-1.amazonaws.com", [true, false]),
            (
                "https://cognito-idp.us-east-1.amazonaws.com/p/.well-known/jwks.json",
                [false, false],
            ),
            (
                "https://oidc.eks.us-east-1.amazonaws.com/id/1/keys",
                [false, false],
            ),
            ("https://b.s3.amazonaws.com.example.com", [false, false]),
            ("http://127.0.0.1:9100", [false, false]),
        ] {
            let parsed = Url::parse(url).unwrap();
            let is_own = |names: &ClusterNames| is_own_name(&Method::GET, &parsed, names);
            assert_eq!(
                [is_own(&ClusterNames::default()), is_own(&forwarding)],
                expected,
                "{url}"
            );
        }
    }
}
