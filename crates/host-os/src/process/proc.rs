//! Reads information about processes from `/proc`, and finds their TCP sockets. All functions are
//! read-only and blocking.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use procfs::FromRead as _;
use procfs::process::{LimitValue, Process, Stat, Status};

use super::idle;
use super::socket_table::{self, Entry};
use crate::installation::install::{Install, resolve};
use crate::system::session::Owner;
use crate::system::users;

/// Limits the walk up a process's ancestors. No real process tree is this deep.
const DEPTH_MAX: usize = 64;

/// Returns the process's start time in clock ticks since boot, which identifies it together with
/// the PID. Returns `None` if the process does not exist or is a zombie.
pub fn start_ticks(pid: u32) -> Option<u64> {
    let stat = read_stat(pid)?;
    (!matches!(stat.state, 'Z' | 'X' | 'x')).then_some(stat.starttime)
}

/// Like `start_ticks`, but also works for a child that has exited and has not been reaped.
pub fn start_ticks_including_zombie(pid: u32) -> Option<u64> {
    read_stat(pid).map(|stat| stat.starttime)
}

/// Returns the process's session ID, which is the PID of the session leader.
pub fn session(pid: u32) -> Option<u32> {
    u32::try_from(read_stat(pid)?.session).ok()
}

/// Returns when the process started, in milliseconds since boot.
pub fn start_ms(pid: u32) -> Option<u64> {
    Some(start_ticks(pid)? * 1_000 / procfs::ticks_per_second())
}

/// Returns the process's parent, grandparent and so on.
pub fn ancestors(pid: u32) -> impl Iterator<Item = u32> {
    std::iter::successors(parent(pid), |next| parent(*next)).take(DEPTH_MAX)
}

/// Returns whether the process is executing one of `programs`.
pub fn is_executing(pid: u32, programs: &[PathBuf]) -> bool {
    executable_path(pid).is_some_and(|path| programs.contains(&path))
}

/// Returns whether the process is executing the binary that `install` shares with other nodes.
pub fn runs_shared(pid: u32, install: &Install) -> bool {
    executable_path(pid).is_some_and(|path| install.is_shared(&path))
}

/// Returns whether the process is executing the file at `path`. Its own path for that file differs
/// under a bind mount.
pub fn executes(pid: u32, path: &Path) -> bool {
    let inode = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    inode(path).is_some_and(|it| Some(it) == inode(format!("/proc/{pid}/exe").as_ref()))
}

/// Returns the path by which the process was started, with its symbolic links.
pub fn started_path(pid: u32) -> Option<PathBuf> {
    let program = execve_path(pid).or_else(|| command_line(pid)?.first().map(PathBuf::from))?;
    let working_dir = fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
    Some(working_dir.join(program).components().collect())
}

/// Returns whether the process's standard output or error is a pipe, which another process must read.
pub fn writes_to_pipe(pid: u32) -> bool {
    let is_pipe = |descriptor| {
        let metadata = fs::metadata(format!("/proc/{pid}/fd/{descriptor}"));
        metadata.is_ok_and(|it| std::os::unix::fs::FileTypeExt::is_fifo(&it.file_type()))
    };
    is_pipe(1) || is_pipe(2)
}

/// Returns the parent's PID, or `None` for PID 1 and for a process that no longer exists.
pub fn parent(pid: u32) -> Option<u32> {
    let parent = u32::try_from(read_stat(pid)?.ppid).ok()?;
    (parent != 0).then_some(parent)
}

/// Whether a signal such as SIGSTOP has paused the process.
pub fn is_paused(pid: u32) -> bool {
    read_stat(pid).is_some_and(|stat| stat.state == 'T')
}

fn read_stat(pid: u32) -> Option<Stat> {
    let stat = Stat::from_file(format!("/proc/{pid}/stat")).ok()?;
    // The kernel reports session -1 for a process that is being reaped.
    (stat.session >= 0).then_some(stat)
}

/// Reads `/proc/PID/status`. `Process::status` fails if the process's name is not UTF-8, which
/// happens when the kernel truncates a name in the middle of a character.
pub(crate) fn read_status(process: &Process) -> Option<Status> {
    let mut bytes = Vec::new();
    let mut file = process.open_relative("status").ok()?;
    file.read_to_end(&mut bytes).ok()?;
    Status::from_read(String::from_utf8_lossy(&bytes).as_bytes()).ok()
}

/// Returns `None` if the process does not exist.
pub(crate) fn open(pid: u32) -> Option<Process> {
    Process::new(i32::try_from(pid).ok()?).ok()
}

/// Returns the process's resident memory.
pub fn resident_bytes(pid: u32) -> Option<u64> {
    Some(read_status(&open(pid)?)?.vmrss? * 1024)
}

/// Whether the process runs with `no_new_privs`, which disables set-user-ID programs.
pub fn has_no_new_privileges(pid: u32) -> bool {
    open(pid).and_then(|it| read_status(&it)?.nonewprivs) == Some(1)
}

/// Opens the file that the process is executing, even if its path now refers to another file.
pub fn open_executable(pid: u32) -> io::Result<File> {
    File::open(format!("/proc/{pid}/exe"))
}

/// Returns the path of the process's executable, without the ` (deleted)` suffix that the kernel
/// adds once the file is replaced or removed. If a link has replaced it, returns the link's target.
///
/// systemd's `ExecPaths=` makes the file a mount point. Replacing the file detaches that mount, and
/// the kernel then reports `/`. In that case, returns the file by which the process was started.
pub fn executable_path(pid: u32) -> Option<PathBuf> {
    let path = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    let bytes = path.as_os_str().as_bytes();
    let deleted = bytes.strip_suffix(b" (deleted)");
    let path = PathBuf::from(OsStr::from_bytes(deleted.unwrap_or(bytes)));
    if deleted.is_some() && path.is_symlink() {
        return Some(resolve(&path));
    }
    if path != Path::new("/") {
        return Some(path);
    }
    let path = started_path(pid)?;
    Some(path.canonicalize().unwrap_or(path))
}

/// Returns the path that was passed to `execve`, if this user may trace the process. Unlike the
/// command line, it is intact in a process that sets its title, as Valkey does.
fn execve_path(pid: u32) -> Option<PathBuf> {
    const AT_EXECFN: u64 = 31;
    const PATH_MAX: usize = 4096;
    let process = Process::new(i32::try_from(pid).ok()?).ok()?;
    let address = *process.auxv().ok()?.get(&AT_EXECFN)?;
    let mut buffer = [0; PATH_MAX];
    let length = process.mem().ok()?.read_at(&mut buffer, address).ok()?;
    let path = buffer.get(..length)?.split(|byte| *byte == 0).next()?;
    (!path.is_empty()).then(|| PathBuf::from(OsStr::from_bytes(path)))
}

/// Returns the process's arguments, starting with the program name.
pub fn command_line(pid: u32) -> Option<Vec<String>> {
    read_nul_separated(&format!("/proc/{pid}/cmdline"))
}

/// Returns the environment that the process was started with.
pub fn environment(pid: u32) -> Option<BTreeMap<String, String>> {
    let pairs = read_nul_separated(&format!("/proc/{pid}/environ"))?;
    let pairs = pairs.iter().filter_map(|pair| pair.split_once('='));
    Some(
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
    )
}

fn read_nul_separated(path: &str) -> Option<Vec<String>> {
    let bytes = fs::read(path).ok()?;
    let bytes = bytes.strip_suffix(b"\0").unwrap_or(&bytes);
    let words = bytes.split(|byte| *byte == 0);
    Some(
        words
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect(),
    )
}

/// Returns the process's control group, such as `/system.slice/aegis.service`.
pub fn control_group(pid: u32) -> Option<String> {
    let groups = open(pid)?.cgroups().ok()?.into_iter();
    // cgroup v2 has a single `0::` line, and v1 has a named systemd hierarchy. If both are present,
    // one of them is just `/`, so the longer path is the right one.
    groups
        .filter(|group| group.hierarchy == 0 || group.controllers == ["name=systemd"])
        .map(|group| group.pathname)
        .max_by_key(String::len)
}

/// Returns the process's user and groups, and its soft limit on open files.
pub fn owner_and_file_limit(pid: u32) -> Option<(Owner, Option<u64>)> {
    let owner = users::of_process(pid)?;
    let open_files = match open(pid)?.limits().ok()?.max_open_files.soft_limit {
        LimitValue::Value(limit) => Some(limit),
        LimitValue::Unlimited => None,
    };
    Some((owner, open_files))
}

/// Returns `pid` or one of its descendants, whichever is executing one of `programs`. Descendants
/// count because a process manager may start the database through a wrapper script.
pub fn find_in_process_tree(pid: u32, programs: &[PathBuf]) -> Option<u32> {
    if is_executing(pid, programs) {
        return Some(pid);
    }
    let mut pids = processes().ok()?.into_iter();
    pids.find(|child| {
        is_executing(*child, programs) && ancestors(*child).any(|parent| parent == pid)
    })
}

/// Returns the process's children, their children and so on. Unlike `process_trees`, it reads only
/// their own files, but it can miss a child, and finds none without `CONFIG_PROC_CHILDREN`.
pub fn descendants(pid: u32) -> Vec<u32> {
    let children = |pid: &u32| {
        let tasks = open(*pid).and_then(|it| it.tasks().ok());
        let tasks = tasks.into_iter().flatten().flatten();
        Vec::from_iter(tasks.flat_map(|it| it.children().unwrap_or_default()))
    };
    let next_level = |level: &Vec<u32>| {
        Some(Vec::from_iter(level.iter().flat_map(children))).filter(|it| !it.is_empty())
    };
    let levels = std::iter::successors(Some(vec![pid]), next_level);
    levels.skip(1).take(DEPTH_MAX).flatten().collect()
}

/// Returns the running processes among `roots`, and their descendants.
pub fn process_trees(roots: &[u32]) -> io::Result<Vec<u32>> {
    let mut pids = processes()?;
    pids.retain(|pid| roots.contains(pid) || ancestors(*pid).any(|it| roots.contains(&it)));
    Ok(pids)
}

/// Finds the process that runs the installed binary. If there are several, returns the one that
/// listens on `port`.
pub fn find_database(install: &Install, port: u16) -> Option<u32> {
    let programs = install.executable_paths();
    let runs_program =
        |pid: &u32| executable_path(*pid).is_some_and(|path| programs.contains(&path));
    let running: Vec<u32> = processes().ok()?.into_iter().filter(runs_program).collect();
    let find_port_owner = || {
        listening(port)
            .ok()?
            .pid
            .filter(|pid| running.contains(pid))
    };
    match running.as_slice() {
        [] => None,
        // A process on the shared binary may be another node.
        [only] if !runs_shared(*only, install) => Some(*only),
        _ => find_port_owner(),
    }
}

/// Returns the other processes that run the same file as `pid`, without its parents and children.
/// Each is another database node, which an update of that file would change too.
pub fn others_running_same_binary(pid: u32) -> Vec<u32> {
    let program: Vec<PathBuf> = executable_path(pid).into_iter().collect();
    let is_related = |other: u32| {
        other == pid
            || ancestors(other).any(|parent| parent == pid)
            || ancestors(pid).any(|parent| parent == other)
    };
    let pids = processes().unwrap_or_default().into_iter();
    pids.filter(|other| is_executing(*other, &program) && !is_related(*other))
        .collect()
}

/// Lists the processes in this PID namespace.
///
/// Processes in containers are excluded, because their paths refer to different files. The mount
/// namespace is not compared, because sandboxed systemd services, including this daemon, have their
/// own.
pub fn processes() -> io::Result<Vec<u32>> {
    let pid_namespace = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let own_namespace = pid_namespace("self");
    let entries = fs::read_dir("/proc")?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let in_namespace = names.filter(|pid| {
        // If this user may not read the namespace link, include the process.
        let namespace = pid_namespace(pid);
        namespace.is_none() || namespace == own_namespace
    });
    Ok(in_namespace.filter_map(|name| name.parse().ok()).collect())
}

/// The sockets that listen on a local TCP port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Listening {
    pub sockets: usize,
    /// The first process found that holds one of them. Also `None` if this user may not inspect it.
    pub pid: Option<u32>,
}

/// Returns the inodes of the sockets that listen on a local TCP port, in ascending order.
pub fn listening_inodes(port: u16) -> io::Result<Vec<u64>> {
    let mut inodes: Vec<u64> = socket_table::listening()?
        .into_iter()
        .filter(|socket| socket.local_address.port() == port)
        .map(|socket| socket.inode)
        .collect();
    inodes.sort_unstable();
    Ok(inodes)
}

pub fn listening(port: u16) -> io::Result<Listening> {
    let inodes = listening_inodes(port)?;
    Ok(Listening {
        sockets: inodes.len(),
        pid: if inodes.is_empty() {
            None
        } else {
            find_socket_owner(&inodes)?
        },
    })
}

pub fn listens_on(pid: u32, port: u16) -> bool {
    listening_inodes(port).is_ok_and(|inodes| holds_any_socket(pid, &inodes))
}

/// Returns the port on which the process listens instead of `port`. Returns `None` if it listens on
/// `port`, or on no port yet.
pub fn listens_elsewhere(pid: u32, port: u16) -> Option<u16> {
    let listening = socket_table::listening().ok()?;
    let open = open_files(pid);
    let owned = listening
        .iter()
        .filter(|socket| open.contains(&socket_link(&socket.inode)));
    let ports: Vec<u16> = owned.map(|socket| socket.local_address.port()).collect();
    ports.first().copied().filter(|_| !ports.contains(&port))
}

/// Returns the addresses of the clients that are connected to local port `port`, or `None` while a
/// socket still listens on it.
pub fn clients_of_closed_port(port: u16) -> Option<Vec<SocketAddr>> {
    if !listening_inodes(port).ok()?.is_empty() {
        return None;
    }
    let established = socket_table::established().ok()?.into_iter();
    let on_port = established.filter(|socket| socket.local_address.port() == port);
    Some(on_port.map(|socket| socket.remote_address).collect())
}

/// Returns the clients of the established connections to local port `port` that are not idle, except
/// for those of `own_pids`. These are the requests that a drained database is still serving.
pub fn connections(port: u16, own_pids: &[u32]) -> io::Result<Vec<SocketAddr>> {
    let established = socket_table::established()?;
    // If a client runs on this host, its end of the connection is listed too. Index those sockets
    // by (server address, client address).
    let client_sockets = established
        .iter()
        .filter(|socket_entry| socket_entry.remote_address.port() == port);
    let clients: BTreeMap<(SocketAddr, SocketAddr), u64> = client_sockets
        .map(|socket_entry| {
            (
                (socket_entry.remote_address, socket_entry.local_address),
                socket_entry.inode,
            )
        })
        .collect();
    // Without socket diagnostics, every connection counts as active.
    let idle = idle::idle_connections(port).unwrap_or_default();
    let is_active_server_socket = |socket_entry: &&Entry| {
        socket_entry.local_address.port() == port && !idle.contains(&socket_entry.inode)
    };
    let active = established.iter().filter(is_active_server_socket);
    let active: Vec<(SocketAddr, SocketAddr)> = active
        .map(|socket_entry| (socket_entry.local_address, socket_entry.remote_address))
        .collect();
    // Omit the connections whose client socket belongs to one of `own_pids`.
    let own_files = if clients.is_empty() {
        BTreeSet::new()
    } else {
        own_pids.iter().copied().flat_map(open_files).collect()
    };
    let is_own = |inode: &u64| own_files.contains(&socket_link(inode));
    let others = active
        .iter()
        .filter(|it| !clients.get(it).is_some_and(is_own));
    Ok(others.map(|(_, client)| *client).collect())
}

pub fn find_socket_owner(inodes: &[u64]) -> io::Result<Option<u32>> {
    Ok(processes()?
        .into_iter()
        .find(|pid| holds_any_socket(*pid, inodes)))
}

pub fn holds_any_socket(pid: u32, inodes: &[u64]) -> bool {
    let open = open_files(pid);
    inodes
        .iter()
        .any(|inode| open.contains(&socket_link(inode)))
}

fn socket_link(inode: &u64) -> PathBuf {
    PathBuf::from(format!("socket:[{inode}]"))
}

/// Returns the targets of a process's file descriptors.
fn open_files(pid: u32) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(Path::new("/proc").join(pid.to_string()).join("fd"));
    let entries = entries.into_iter().flatten();
    entries
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::process::own_process::passed_in_own_process;

    #[test]
    fn reads_process_with_parentheses_and_invalid_utf8_in_name() {
        let check = || {
            rustix::thread::set_name(c"a) (b \xff").unwrap();
            let thread = u32::try_from(rustix::thread::gettid().as_raw_pid()).unwrap();
            assert!(start_ticks(thread).is_some());
            assert_eq!(parent(thread), parent(std::process::id()));
            assert!(resident_bytes(thread) > Some(1 << 20));
            assert!(owner_and_file_limit(thread).is_some());
            rustix::thread::set_no_new_privs(true).unwrap();
            assert!(has_no_new_privileges(thread));
        };
        std::thread::spawn(check).join().unwrap();
    }

    #[test]
    fn process_that_exits_during_a_read_is_absent() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = child.id();
        let process = open(pid).unwrap();
        child.wait().unwrap();
        assert!(read_status(&process).is_none());
        assert_eq!(resident_bytes(pid), None);
        assert_eq!(control_group(pid), None);
        assert!(owner_and_file_limit(pid).is_none());
    }

    /// systemd runs the daemon in its own mount namespace. If such a process were missed, `doctor`
    /// would report the daemon's own ports as taken.
    #[test]
    #[ignore = "needs root: cargo xtask test --real"]
    fn lists_processes_in_other_mount_namespaces() {
        let mut unshare = std::process::Command::new("unshare");
        let mut child = unshare.args(["--mount", "sleep", "60"]).spawn().unwrap();
        let pid = child.id();
        let has_started = || command_line(pid).is_some_and(|words| words[0] == "sleep");
        while !has_started() && child.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        let (started, is_listed) = (has_started(), processes().unwrap().contains(&pid));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(
            started,
            "this test needs permission to create a mount namespace"
        );
        assert!(is_listed);
    }

    #[test]
    #[ignore = "needs root: cargo xtask test --real"]
    fn finds_retitled_process_whose_bind_mounted_binary_was_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let script = "cp /bin/sleep db && cp db new && ln -s db link && mount --bind db db \
                      && exec -a title $PWD/link 60";
        let mut unshare = std::process::Command::new("unshare");
        unshare.args(["--mount", "bash", "-c", script]);
        let mut child = unshare.current_dir(&root).spawn().unwrap();
        let pid = child.id();
        let has_started = || command_line(pid).is_some_and(|words| words[0] == "title");
        while !has_started() && child.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        fs::rename(root.join("new"), root.join("db")).unwrap();
        let found = find_database(&root.join("db").into(), 0);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(found, Some(pid));
    }

    #[test]
    fn inspects_the_current_process() {
        let own_pid = std::process::id();
        assert!(start_ticks(own_pid).unwrap() > 0);
        assert!(processes().unwrap().contains(&own_pid));
        assert_eq!(
            executable_path(own_pid).unwrap(),
            std::env::current_exe().unwrap()
        );
        assert_eq!(
            command_line(own_pid).unwrap()[0],
            std::env::args().next().unwrap()
        );
        assert!(open_executable(own_pid).unwrap().metadata().unwrap().len() > 0);
        let (owner, open_files) = owner_and_file_limit(own_pid).unwrap();
        assert_eq!(owner.user, rustix::process::getuid().as_raw());
        assert!(open_files > Some(0));
        assert!(control_group(own_pid).unwrap().starts_with('/'));
        let program = std::env::current_exe().unwrap();
        assert_eq!(find_in_process_tree(own_pid, &[program]), Some(own_pid));
    }

    #[test]
    fn finds_a_program_behind_a_wrapper_script() {
        let mut shell = std::process::Command::new("sh");
        let mut shell = shell.args(["-c", "sleep 60 & wait"]).spawn().unwrap();
        let sleep = [Path::new("/bin/sleep").canonicalize().unwrap()];
        let found = std::iter::repeat_with(|| find_in_process_tree(shell.id(), &sleep));
        let found = found.take(1_000_000).flatten().next().unwrap();
        assert_eq!(parent(found), Some(shell.id()));
        shell.kill().unwrap();
        shell.wait().unwrap();
        let pid = rustix::process::Pid::from_raw(found as i32).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
        assert_eq!(start_ticks(u32::MAX), None);
    }

    #[test]
    fn counts_only_the_server_side_of_a_connection() {
        // A child of another test would briefly hold the listener too.
        if passed_in_own_process() {
            return;
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let own_pid = Some(std::process::id());
        assert_eq!(
            listening(port).unwrap(),
            Listening {
                sockets: 1,
                pid: own_pid
            }
        );
        assert_eq!(connections(port, &[]).unwrap().len(), 0);
        let client = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let (_served, _) = listener.accept().unwrap();
        assert_eq!(connections(port, &[]).unwrap().len(), 1);
        assert_eq!(clients_of_closed_port(port), None);
        drop(listener);
        assert_eq!(listening(port).unwrap(), Listening::default());
        assert_eq!(
            clients_of_closed_port(port),
            Some(vec![client.local_addr().unwrap()])
        );
        drop(client);
    }

    #[test]
    fn own_connections_are_not_counted() {
        assert_own_connection_is_not_counted("127.0.0.1:0", "127.0.0.1");
    }

    #[test]
    #[ignore = "needs IPv6: cargo xtask test --real"]
    fn own_ipv6_connections_are_not_counted() {
        assert_own_connection_is_not_counted("[::]:0", "127.0.0.1");
        assert_own_connection_is_not_counted("[::1]:0", "::1");
    }

    fn assert_own_connection_is_not_counted(listen: &str, connect: &str) {
        let listener = TcpListener::bind(listen)
            .unwrap_or_else(|error| panic!("cannot listen on {listen}: {error}"));
        let port = listener.local_addr().unwrap().port();
        let _client = TcpStream::connect((connect, port)).unwrap();
        let (_served, _) = listener.accept().unwrap();
        let count_excluding = |pids: &[u32]| connections(port, pids).unwrap().len();
        let counts = (count_excluding(&[]), count_excluding(&[std::process::id()]));
        assert_eq!(counts, (1, 0), "{listen}");
    }
}
