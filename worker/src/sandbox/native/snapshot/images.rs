//! Checks CRIU's image files, and detaches them from the sandbox that was dumped.
//!
//! An image is a header and a sequence of protobuf messages, each after its length. The types here
//! have only the fields that Hearth needs. A field is changed by appending its new value, because
//! the last value counts. So the fields of later CRIU releases are preserved.

use std::fs;
use std::io;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};

use prost::Message;

use super::{CONNECTION, Connection, MANIFEST, Manifest, PROGRAM_PID};
use crate::sandbox::driver::RUNTIME_API_ADDRESS;
use crate::sandbox::native::seccomp;
use crate::sandbox::native::wire::encode;

/// The maximum size of an image that is read here. None of these holds the memory of a process.
const IMAGE_BYTES_MAX: u64 = 16 << 20;

/// The only image whose header has one magic number instead of two.
const INVENTORY: &str = "inventory.img";

/// CRIU's type number of regular files.
const REGULAR: u32 = 1;

/// The kernel's `TCP_ESTABLISHED`.
const ESTABLISHED: u32 = 1;

#[derive(Message)]
struct Inventory {
    /// The kernel objects of CRIU itself. It creates the namespaces in which a process differs.
    #[prost(bytes, tag = "3")]
    root_ids: Vec<u8>,
}

#[derive(Message)]
struct KernelObjects {
    #[prost(uint32, required, tag = "2")]
    descriptor_table: u32,
}

#[derive(Message)]
struct Process {
    #[prost(int32, tag = "1")]
    pid: i32,
    /// The first thread has the process's id. For a zombie, CRIU writes an arbitrary value there.
    #[prost(int32, repeated, tag = "5")]
    threads: Vec<i32>,
}

#[derive(Message)]
struct Filters {
    #[prost(message, repeated, tag = "1")]
    filters: Vec<Filter>,
}

#[derive(Message)]
struct Filter {
    #[prost(bytes, tag = "1")]
    program: Vec<u8>,
}

#[derive(Message)]
struct Descriptor {
    #[prost(uint32, tag = "1")]
    file: u32,
    #[prost(uint32, tag = "3")]
    kind: u32,
}

#[derive(Message)]
struct OpenFile {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint32, tag = "2")]
    id: u32,
    #[prost(bytes, optional, tag = "3")]
    regular: Option<Vec<u8>>,
    #[prost(message, optional, tag = "4")]
    socket: Option<InetSocket>,
}

#[derive(Message)]
struct RegularFile {
    #[prost(uint32, optional, tag = "1")]
    id: Option<u32>,
    #[prost(int32, optional, tag = "2")]
    flags: Option<i32>,
    #[prost(uint64, optional, tag = "3")]
    position: Option<u64>,
    #[prost(bytes, optional, tag = "5")]
    owner: Option<Vec<u8>>,
    #[prost(string, optional, tag = "6")]
    name: Option<String>,
    #[prost(sint32, optional, tag = "7")]
    mount: Option<i32>,
}

#[derive(Message)]
struct InetSocket {
    #[prost(int32, tag = "3")]
    family: i32,
    #[prost(int32, tag = "4")]
    kind: i32,
    #[prost(uint32, tag = "6")]
    state: u32,
    #[prost(uint32, tag = "8")]
    peer_port: u32,
    #[prost(int32, tag = "9")]
    flags: i32,
    /// The address in network byte order. An IPv4 address is the last word in both families.
    #[prost(uint32, repeated, tag = "12")]
    peer: Vec<u32>,
    #[prost(bytes, tag = "13")]
    owner: Vec<u8>,
}

impl InetSocket {
    fn is_connected_to(&self, address: SocketAddrV4) -> bool {
        (self.kind, self.state) == (libc::SOCK_STREAM, ESTABLISHED)
            && self.peer_port == u32::from(address.port())
            && self.peer.last() == Some(&u32::from_ne_bytes(address.ip().octets()))
    }
}

/// An image file in memory.
pub(super) struct Image {
    path: PathBuf,
    header: Vec<u8>,
    pub(super) entries: Vec<Vec<u8>>,
}

impl Image {
    pub(super) fn read(directory: &Path, name: &str) -> io::Result<Self> {
        let path = directory.join(name);
        let invalid =
            || io::Error::other(format!("CRIU's {name} is missing, damaged or too large"));
        if !fs::metadata(&path).is_ok_and(|file| file.len() <= IMAGE_BYTES_MAX) {
            return Err(invalid());
        }
        let bytes = fs::read(&path)?;
        let header_bytes = if name == INVENTORY { 4 } else { 8 };
        let (header, body) = bytes.split_at_checked(header_bytes).ok_or_else(invalid)?;
        Ok(Self {
            path,
            header: header.to_vec(),
            entries: split(body).ok_or_else(invalid)?,
        })
    }

    pub(super) fn write(self) -> io::Result<()> {
        let mut bytes = self.header;
        for entry in self.entries {
            let length = u32::try_from(entry.len()).map_err(io::Error::other)?;
            bytes.extend(length.to_ne_bytes());
            bytes.extend(entry);
        }
        fs::write(self.path, bytes)
    }
}

fn split(mut body: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut entries = Vec::new();
    while !body.is_empty() {
        let (length, rest) = body.split_first_chunk()?;
        let (entry, rest) = rest.split_at_checked(u32::from_ne_bytes(*length) as usize)?;
        entries.push(entry.to_vec());
        body = rest;
    }
    Some(entries)
}

/// Makes a dump restorable in any sandbox of the same function, and writes its manifest.
pub(super) fn detach(directory: &Path, output_inode: u64) -> io::Result<()> {
    check_filters(&Image::read(directory, "seccomp.img")?.entries.concat())?;
    share_namespaces(directory)?;
    let mut files = Image::read(directory, "files.img")?;
    let (socket, connection) = detach_files(&mut files.entries)?;
    files.write()?;
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        match name.rsplit_once('-').map_or("", |(kind, _)| kind) {
            "fdinfo" => mark_regular(Image::read(directory, &name)?, socket)?,
            "ipcns-shm" | "ipcns-msg" | "ipcns-sem" => {
                return Err(io::Error::other("System V IPC objects cannot be saved"));
            }
            "ipcns-var" | "mountpoints" | "pidns" | "timens" | "userns" | "stats" => {
                fs::remove_file(directory.join(name))?;
            }
            _ => {}
        }
    }
    let mut last_pid = 0;
    for entry in Image::read(directory, "pstree.img")?.entries {
        let Process { pid, threads } = Process::decode(&*entry)?;
        last_pid = threads
            .into_iter()
            .skip(1)
            .fold(last_pid.max(pid), i32::max);
    }
    let manifest = Manifest {
        output_inode,
        last_pid,
        connection,
    };
    fs::write(directory.join(MANIFEST), encode(&manifest))
}

/// Rejects every seccomp filter but Hearth's. CRIU installs the filters before it drops its
/// privileges, so a function's own filter could turn those calls into ones that do nothing.
fn check_filters(image: &[u8]) -> io::Result<()> {
    let mut ours = Vec::new();
    for instruction in seccomp::template_program() {
        ours.extend(instruction.code.to_ne_bytes());
        ours.extend([instruction.jt, instruction.jf]);
        ours.extend(instruction.k.to_ne_bytes());
    }
    let Filters { filters } = Filters::decode(image)?;
    if filters.is_empty() || filters.iter().any(|filter| filter.program != ours) {
        return Err(io::Error::other("the function has its own seccomp filter"));
    }
    Ok(())
}

/// Records that CRIU was in the program's namespaces, as it will be at a restore.
fn share_namespaces(directory: &Path) -> io::Result<()> {
    let program = Image::read(directory, &format!("ids-{PROGRAM_PID}.img"))?;
    let mut root_ids = program.entries.concat();
    // The program must not share CRIU's descriptors. No table has the id 0.
    KernelObjects::default().encode(&mut root_ids)?;
    let mut inventory = Image::read(directory, INVENTORY)?;
    let entry = inventory.entries.first_mut();
    Inventory { root_ids }.encode(entry.ok_or(io::ErrorKind::InvalidData)?)?;
    inventory.write()
}

/// Removes the ids of mounts from open files. Turns the socket to the Runtime API into a regular
/// file, because CRIU replaces only those by inherited descriptors. Returns that socket and its id.
fn detach_files(entries: &mut [Vec<u8>]) -> io::Result<(u32, Connection)> {
    let api = RUNTIME_API_ADDRESS.parse().map_err(io::Error::other)?;
    let mut connections = Vec::new();
    for entry in entries {
        let mut file = OpenFile::decode(entry.as_slice())?;
        let mut changes = RegularFile::default();
        if let Some(socket) = file.socket.take_if(|socket| socket.is_connected_to(api)) {
            let connection = Connection {
                is_ipv6: socket.family == libc::AF_INET6,
                is_nonblocking: socket.flags & libc::O_NONBLOCK != 0,
            };
            connections.push((file.id, connection));
            file.kind = REGULAR;
            changes.id = Some(file.id);
            changes.flags = Some(socket.flags);
            changes.position = Some(0);
            changes.owner = Some(socket.owner);
            changes.name = Some(format!("/{CONNECTION}"));
        }
        if file.kind == REGULAR {
            changes.mount = Some(-1);
            changes.encode(file.regular.get_or_insert_default())?;
            *entry = file.encode_to_vec();
        }
    }
    let count = connections.len();
    connections.pop().filter(|_| count == 1).ok_or_else(|| {
        io::Error::other(format!(
            "{count} connections to the Runtime API are open instead of one"
        ))
    })
}

/// Adds a read-only file that CRIU inherits under this name. Returns its id.
pub(super) fn add_inherited_file(directory: &Path, name: &str) -> io::Result<u32> {
    let mut files = Image::read(directory, "files.img")?;
    let mut id = 0;
    for entry in &files.entries {
        id = id.max(OpenFile::decode(entry.as_slice())?.id + 1);
    }
    let regular = RegularFile {
        id: Some(id),
        flags: Some(libc::O_RDONLY),
        position: Some(0),
        // The owner has five required numbers, which are all zero.
        owner: Some((1..=5).flat_map(|tag| [tag << 3, 0]).collect()),
        name: Some(format!("/{name}")),
        mount: None,
    };
    let file = OpenFile {
        kind: REGULAR,
        id,
        regular: Some(regular.encode_to_vec()),
        socket: None,
    };
    files.entries.push(file.encode_to_vec());
    files.write()?;
    Ok(id)
}

/// Changes the type of all descriptors of an open file.
fn mark_regular(mut descriptors: Image, file: u32) -> io::Result<()> {
    for entry in &mut descriptors.entries {
        if Descriptor::decode(entry.as_slice())?.file == file {
            let kind = REGULAR;
            Descriptor { file, kind }.encode(entry)?;
        }
    }
    descriptors.write()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket(id: u32, peer: [u8; 4], peer_port: u32) -> Vec<u8> {
        let socket = InetSocket {
            family: libc::AF_INET,
            kind: libc::SOCK_STREAM,
            state: ESTABLISHED,
            peer_port,
            peer: vec![u32::from_ne_bytes(peer)],
            ..InetSocket::default()
        };
        let file = OpenFile {
            kind: 4,
            id,
            regular: None,
            socket: Some(socket),
        };
        file.encode_to_vec()
    }

    #[test]
    fn only_a_single_connection_to_the_runtime_api_is_replaced() {
        let api = socket(3, [127, 0, 0, 1], 9001);
        let mut others = [
            socket(1, [10, 0, 0, 1], 9001),
            socket(2, [127, 0, 0, 1], 80),
        ];
        let mut all = others.to_vec();
        all.push(api.clone());
        assert_eq!(detach_files(&mut all).unwrap().0, 3);
        assert_eq!(all[..2], others);
        assert_eq!(OpenFile::decode(&*all[2]).unwrap().kind, REGULAR);
        assert!(detach_files(&mut others).is_err());
        assert!(detach_files(&mut [api.clone(), api]).is_err());
    }

    #[test]
    fn damaged_images_and_missing_filters_are_errors() {
        assert_eq!(split(&[1, 0, 0, 0, 7]), Some(vec![vec![7]]));
        assert_eq!(split(&[2, 0, 0, 0, 7]), None);
        assert_eq!(split(&[1, 0]), None);
        assert!(check_filters(&[]).is_err());
    }
}
