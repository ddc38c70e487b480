//! A small DNS server. It resolves the cluster's host names itself, and forwards or refuses other
//! queries. Sandboxes, gateways and `hearth exec` each run one.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use hearth_core::names::{ClusterNames, is_under};
use hickory_proto::op::{Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use nix::sched::{CloneFlags, setns};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use crate::own_ports::PortMarker;

/// The port of name servers.
pub const PORT: u16 = 53;
/// The time for which clients may cache a local address, in seconds. It is short, so that they
/// soon stop using a gateway that has failed.
const TTL_S: u32 = 5;
/// The maximum number of forwarded UDP queries at a time, and separately of TCP connections. More
/// queries are dropped, and more connections wait. Local names need neither.
const CONCURRENT_MAX: usize = 64;
/// The largest UDP message, which is the usual limit of EDNS (RFC 6891, 6.2.5).
const DATAGRAM_MAX_BYTES: usize = 4_096;
/// The time that one upstream server has to respond.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest lifetime of a client's TCP connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed accept, which is usually a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The number of upstream servers that are used. A stub resolver uses three too.
const SERVERS_MAX: usize = 3;

/// The way in which a query for a name is handled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The name has these addresses, and no other records.
    Local(Vec<IpAddr>),
    /// The upstream servers know the name.
    Forward,
    /// The name is an alias of this one, which the upstream servers know.
    Alias(String),
    /// This server is not responsible for the name.
    Refuse,
}

impl Resolution {
    /// Returns the resolution for a program that reaches the cluster at a local `address`.
    pub fn for_client(names: &ClusterNames, host: &str, address: Ipv4Addr) -> Self {
        // For some operations of Step Functions, SDKs put `sync-` before the host of their endpoint,
        // even if that is an IP address.
        let unprefixed = host.strip_prefix("sync-");
        // Harmless: any other name is resolved below.
        if let Some(ip) = unprefixed.and_then(|rest| rest.parse::<Ipv4Addr>().ok()) {
            return Self::Local(vec![ip.into()]);
        }
        let is_cluster = |rest: &&str| {
            *rest == "localhost" || names.domain().is_some_and(|url| url.host == *rest)
        };
        let host = unprefixed.filter(is_cluster).unwrap_or(host);
        if is_under(host, "localhost") {
            Self::Local(vec![Ipv4Addr::LOCALHOST.into()])
        } else if names.leads_to_cluster(host) {
            Self::Local(vec![address.into()])
        } else {
            Self::Forward
        }
    }
}

/// Returns the name servers in the text of a `resolv.conf`.
pub fn name_servers(resolv_conf: &str) -> impl Iterator<Item = IpAddr> + '_ {
    let lines = resolv_conf.lines();
    // Harmless: an address that does not parse is skipped, as glibc does.
    lines.filter_map(|line| line.trim().strip_prefix("nameserver")?.trim().parse().ok())
}

/// The servers to which queries are forwarded.
#[derive(Debug, Default)]
pub struct Upstream {
    /// The servers, in the order in which they are tried.
    pub servers: Vec<SocketAddr>,
    /// The network namespace from which they are reached. `None` is this process's own.
    pub namespace: Option<Arc<File>>,
}

impl Upstream {
    /// Returns this machine's name servers. Blocks briefly.
    pub fn system() -> Self {
        let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_else(|error| {
            info!(%error, "cannot read /etc/resolv.conf, so only the cluster's names resolve");
            String::new()
        });
        Self {
            servers: name_servers(&text).map(|ip| (ip, PORT).into()).collect(),
            namespace: None,
        }
    }

    /// Returns the first useful response. A truncated one is fetched again over TCP if the client
    /// `can_stream` it.
    async fn query(&self, request: &[u8], can_stream: bool) -> Option<Vec<u8>> {
        let mut failure = None;
        for server in self.servers.iter().take(SERVERS_MAX) {
            let exchange = timeout(
                UPSTREAM_TIMEOUT,
                self.exchange(*server, request, can_stream),
            );
            let Ok(Ok(response)) = exchange.await else {
                debug!(%server, "a name server did not respond");
                continue;
            };
            // The response code is in the low bits of the fourth byte (RFC 1035, 4.1.1).
            let code = response
                .get(3)
                .map(|flags| ResponseCode::from_low(flags & 0xf));
            if matches!(code, Some(ResponseCode::NoError | ResponseCode::NXDomain)) {
                return Some(response);
            }
            failure = Some(response);
        }
        failure
    }

    /// Queries the name `target` in place of that of `request`. The response begins with a CNAME
    /// record from the one to the other.
    // Harmless: `None` becomes the response code SERVFAIL.
    async fn query_alias(&self, request: &[u8], target: &str, can_stream: bool) -> Option<Vec<u8>> {
        let target = Name::from_ascii(format!("{target}.")).ok()?;
        let mut request = Message::from_vec(request).ok()?;
        let queries = request.queries.clone();
        let alias = std::mem::replace(&mut request.queries.first_mut()?.name, target.clone());
        let response = self.query(&request.to_vec().ok()?, can_stream).await?;
        let mut response = Message::from_vec(&response).ok()?;
        response.queries = queries;
        let record = Record::from_rdata(alias, TTL_S, RData::CNAME(CNAME(target)));
        response.answers.insert(0, record);
        let bytes = response.to_vec().ok()?;
        if can_stream || bytes.len() <= usize::from(request.max_payload()) {
            return Some(bytes);
        }
        response.truncate().to_vec().ok()
    }

    async fn exchange(
        &self,
        server: SocketAddr,
        request: &[u8],
        can_stream: bool,
    ) -> io::Result<Vec<u8>> {
        // Each query has a new socket, and so a random source port, which makes spoofing hard.
        let socket = UdpSocket::from_std(self.socket(server, Type::DGRAM).await?.into())?;
        socket.connect(server).await?;
        socket.send(request).await?;
        let mut response = Vec::with_capacity(DATAGRAM_MAX_BYTES);
        socket.recv_buf(&mut response).await?;
        let is_truncated = response.get(2).is_some_and(|flags| flags & 0b10 != 0);
        if !(is_truncated && can_stream) {
            return Ok(response);
        }
        let socket = TcpSocket::from_std_stream(self.socket(server, Type::STREAM).await?.into());
        let mut stream = socket.connect(server).await?;
        write_frame(&mut stream, request).await?;
        read_frame(&mut stream).await
    }

    async fn socket(&self, server: SocketAddr, kind: Type) -> io::Result<Socket> {
        let create = move || Socket::new(Domain::for_address(server), kind.nonblocking(), None);
        let Some(namespace) = self.namespace.clone() else {
            return create();
        };
        // A thread of its own enters the namespace, because no other code may run there.
        let (sender, socket) = oneshot::channel();
        std::thread::Builder::new().spawn(move || {
            let entered = setns(&*namespace, CloneFlags::CLONE_NEWNET).map_err(io::Error::from);
            drop(sender.send(entered.and_then(|()| create())));
        })?;
        socket.await.map_err(io::Error::other)?
    }
}

/// A DNS server's sockets, and the servers behind it.
#[derive(Debug)]
pub struct DnsServer {
    /// The socket for queries over UDP.
    pub udp: UdpSocket,
    /// The listener for queries over TCP.
    pub tcp: TcpListener,
    /// The destination of forwarded queries.
    pub upstream: Upstream,
    /// The marker of the TCP port, if that is a port of the host.
    pub marker: PortMarker,
}

impl DnsServer {
    /// Listens on an address, and forwards to this machine's name servers. With port 0, the two
    /// sockets get different ports.
    ///
    /// # Errors
    /// The address is in use, is not this machine's, or needs a privilege.
    pub async fn bind(addr: SocketAddr) -> io::Result<Self> {
        let mut upstream = Upstream::system();
        upstream.servers.retain(|server| *server != addr);
        let tcp = TcpListener::bind(addr).await?;
        Ok(Self {
            udp: UdpSocket::bind(addr).await?,
            marker: PortMarker::new(tcp.local_addr()?.port()),
            tcp,
            upstream,
        })
    }

    /// Serves queries until the future is dropped. `resolve` gets each name in lower case and
    /// without a trailing dot.
    // Harmless: a read fails after a spurious wake-up, and a client that gets no response retries.
    pub async fn serve(&self, resolve: &(dyn Fn(&str) -> Resolution + Sync)) {
        let mut forwarded: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
        let mut connections: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(()) = forwarded.next() => {}
                Some(()) = connections.next() => {}
                _ = self.udp.readable() => {
                    // The buffer is allocated only now, because most sandboxes never send a query.
                    let mut request = Vec::with_capacity(DATAGRAM_MAX_BYTES);
                    let Ok((_, client)) = self.udp.try_recv_buf_from(&mut request) else {
                        continue;
                    };
                    let is_forwarded = matches!(local_response(&request, resolve), Some((_, Resolution::Forward | Resolution::Alias(_))));
                    let responding = async move {
                        if let Some(response) = self.respond(&request, resolve, false).await {
                            // A client that has gone away needs no response.
                            let _ = self.udp.send_to(&response, client).await;
                        }
                    };
                    if !is_forwarded {
                        responding.await;
                    } else if forwarded.len() < CONCURRENT_MAX {
                        forwarded.push(Box::pin(responding));
                    }
                }
                accepted = self.tcp.accept(), if connections.len() < CONCURRENT_MAX => match accepted {
                    Ok((stream, _)) => connections.push(Box::pin(async move {
                        let _ = timeout(CONNECTION_TIMEOUT, self.serve_stream(stream, resolve)).await;
                    })),
                    Err(error) => {
                        warn!(%error, "a DNS connection could not be accepted");
                        tokio::time::sleep(ACCEPT_BACKOFF).await;
                    }
                },
            }
        }
    }

    async fn serve_stream(
        &self,
        mut stream: TcpStream,
        resolve: &(dyn Fn(&str) -> Resolution + Sync),
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        loop {
            let request = read_frame(&mut stream).await?;
            let response = self.respond(&request, resolve, true).await;
            write_frame(&mut stream, &response.ok_or(io::ErrorKind::InvalidData)?).await?;
        }
    }

    /// Returns the response to a message, or `None` if the message is not a query.
    async fn respond(
        &self,
        request: &[u8],
        resolve: &(dyn Fn(&str) -> Resolution + Sync),
        can_stream: bool,
    ) -> Option<Vec<u8>> {
        let (response, resolution) = local_response(request, resolve)?;
        let upstream = &self.upstream;
        let forwarded = match resolution {
            Resolution::Forward => upstream.query(request, can_stream).await,
            Resolution::Alias(target) => upstream.query_alias(request, &target, can_stream).await,
            Resolution::Local(_) | Resolution::Refuse => None,
        };
        // Harmless: the message is built from a parsed query, and without a response the client retries.
        forwarded.or_else(|| response.to_vec().ok())
    }
}

/// Builds the response that needs no other server, and returns how the name was resolved.
fn local_response(
    request: &[u8],
    resolve: &dyn Fn(&str) -> Resolution,
) -> Option<(Message, Resolution)> {
    // Harmless: a malformed datagram gets no response, and any client can send one.
    let request = Message::from_vec(request).ok()?;
    if request.metadata.message_type != MessageType::Query {
        return None;
    }
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata = Metadata::response_from_request(&request.metadata);
    response.metadata.recursion_available = true;
    let ([query], OpCode::Query) = (&request.queries[..], request.metadata.op_code) else {
        response.metadata.response_code = ResponseCode::NotImp;
        return Some((response, Resolution::Refuse));
    };
    response.add_query(query.clone());
    let name = query.name.to_ascii().to_ascii_lowercase();
    let resolution = resolve(name.trim_end_matches('.'));
    match &resolution {
        Resolution::Local(addresses) => {
            response.metadata.authoritative = true;
            let records = addresses
                .iter()
                .filter_map(|ip| match (ip, query.query_type) {
                    (IpAddr::V4(ip), RecordType::A) => Some(RData::A((*ip).into())),
                    (IpAddr::V6(ip), RecordType::AAAA) => Some(RData::AAAA((*ip).into())),
                    _ => None,
                });
            let record = |data| Record::from_rdata(query.name.clone(), TTL_S, data);
            response.add_answers(records.map(record));
        }
        Resolution::Refuse => response.metadata.response_code = ResponseCode::Refused,
        // This response is sent only if no upstream server has one.
        Resolution::Forward | Resolution::Alias(_) => {
            response.metadata.response_code = ResponseCode::ServFail;
        }
    }
    Some((response, resolution))
}

/// Reads a message with its two-byte length prefix (RFC 1035, 4.2.2).
async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_frame(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let frame = [&length.to_be_bytes(), message].concat();
    stream.write_all(&frame).await
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;

    use super::*;

    const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const REMOTE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

    async fn start(servers: Vec<SocketAddr>, resolve: fn(&str) -> Resolution) -> [SocketAddr; 2] {
        let mut server = DnsServer::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        server.upstream.servers = servers;
        let addrs = [server.udp.local_addr(), server.tcp.local_addr()].map(Result::unwrap);
        tokio::spawn(async move { server.serve(&resolve).await });
        addrs
    }

    fn query(name: &str, kind: RecordType) -> Vec<u8> {
        let mut message = Message::query();
        message.add_query(Query::query(name.parse().unwrap(), kind));
        message.to_vec().unwrap()
    }

    #[tokio::test]
    async fn names_are_resolved_forwarded_or_refused_over_both_transports() {
        let [refusing, _] = start(Vec::new(), |_| Resolution::Refuse).await;
        let [remote, _] = start(Vec::new(), |_| Resolution::Local(vec![REMOTE])).await;
        let [udp, tcp] = start(vec![refusing, remote], |name| match name {
            "local.test" => Resolution::Local(vec![LOCAL]),
            "remote.test" => Resolution::Forward,
            _ => Resolution::Refuse,
        })
        .await;
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.send_to(b"not a message", udp).await.unwrap();
        let mut stream = TcpStream::connect(tcp).await.unwrap();
        for (name, kind, code, address) in [
            (
                "LOCAL.test.",
                RecordType::A,
                ResponseCode::NoError,
                Some(LOCAL),
            ),
            ("local.test.", RecordType::AAAA, ResponseCode::NoError, None),
            (
                "remote.test.",
                RecordType::A,
                ResponseCode::NoError,
                Some(REMOTE),
            ),
            ("other.test.", RecordType::A, ResponseCode::Refused, None),
        ] {
            socket.send_to(&query(name, kind), udp).await.unwrap();
            let mut datagram = Vec::with_capacity(DATAGRAM_MAX_BYTES);
            socket.recv_buf(&mut datagram).await.unwrap();
            write_frame(&mut stream, &query(name, kind)).await.unwrap();
            for response in [datagram, read_frame(&mut stream).await.unwrap()] {
                let response = Message::from_vec(&response).unwrap();
                let found = response.answers.first().and_then(|one| one.data.ip_addr());
                assert_eq!((response.metadata.response_code, found), (code, address));
            }
        }
    }

    #[tokio::test]
    async fn an_alias_has_the_records_of_its_target() {
        let [remote, _] = start(Vec::new(), |name| match name {
            "db.svc.cluster.test" => Resolution::Local(vec![REMOTE]),
            _ => Resolution::Refuse,
        })
        .await;
        let alias = |name: &str| Resolution::Alias(format!("{name}.cluster.test"));
        let [udp, _] = start(vec![remote], alias).await;
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let request = query("db.svc.", RecordType::A);
        socket.send_to(&request, udp).await.unwrap();
        let mut datagram = Vec::with_capacity(DATAGRAM_MAX_BYTES);
        socket.recv_buf(&mut datagram).await.unwrap();
        let (request, response) = (Message::from_vec(&request), Message::from_vec(&datagram));
        let (request, response) = (request.unwrap(), response.unwrap());
        assert_eq!(response.metadata.id, request.metadata.id);
        assert_eq!(response.queries, request.queries);
        let record = |one: &Record| format!("{} {}", one.name, one.data);
        assert_eq!(
            Vec::from_iter(response.answers.iter().map(record)),
            [
                "db.svc. db.svc.cluster.test.",
                "db.svc.cluster.test. 192.0.2.2"
            ]
        );
    }
}
