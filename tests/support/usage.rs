//! What a process has used, as the kernel counts it.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Processor time of all threads so far, user and system.
pub(crate) fn cpu(pid: u32) -> Duration {
    ticks(&pid.to_string(), 14..=15)
}

/// As [`cpu`], with the children that the process has waited for.
pub(crate) fn cpu_with_children(pid: u32) -> Duration {
    ticks(&pid.to_string(), 14..=17)
}

/// As [`cpu_with_children`], and with the running children, such as the backends of Postgres.
pub(crate) fn cpu_of_server(pid: u32) -> Duration {
    let own = cpu_with_children(pid);
    let running = children(pid).into_iter();
    own + running.map(|it| ticks(&it.to_string(), 14..=17)).sum()
}

/// The running processes that the main thread of `pid` has started.
pub(super) fn children(pid: u32) -> Vec<u32> {
    let list = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let list = list.unwrap_or_default();
    list.split_whitespace()
        .map(|it| it.parse().unwrap())
        .collect()
}

/// CPU time of the running threads whose name meets `condition`.
pub(crate) fn cpu_of_threads(pid: u32, condition: impl Fn(&str) -> bool) -> Duration {
    let of_thread = |path: std::path::PathBuf| {
        let name = std::fs::read_to_string(path.join("comm")).ok()?;
        let schedstat = std::fs::read_to_string(path.join("schedstat")).ok()?;
        let nanoseconds = schedstat.split(' ').next()?.parse().ok()?;
        condition(name.trim()).then(|| Duration::from_nanos(nanoseconds))
    };
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    threads
        .filter_map(|thread| of_thread(thread.ok()?.path()))
        .sum()
}

/// Processor time of the calling thread.
pub(super) fn thread_cpu() -> Duration {
    ticks("thread-self", 14..=15)
}

/// How long ago the calling thread started.
pub(super) fn thread_age() -> Duration {
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
    let seconds = uptime.split(' ').next().unwrap().parse().unwrap();
    Duration::from_secs_f64(seconds).saturating_sub(ticks("thread-self", 22..=22))
}

/// Whether the process exists and is no zombie.
pub(super) fn is_running(pid: u32) -> bool {
    stat(&pid.to_string())
        .first()
        .is_some_and(|state| state != "Z")
}

/// The sum of some fields of `/proc/TASK/stat`, numbered as in proc(5).
fn ticks(task: &str, fields: RangeInclusive<usize>) -> Duration {
    let stat = stat(task);
    let values = fields.filter_map(|field| stat.get(field - 3)?.parse::<u64>().ok());
    // The kernel's USER_HZ is 100 on every Linux in use.
    Duration::from_millis(values.sum::<u64>() * 10)
}

/// The fields after the name, which may contain spaces.
fn stat(task: &str) -> Vec<String> {
    let stat = std::fs::read_to_string(format!("/proc/{task}/stat")).unwrap_or_default();
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    after_name.split_whitespace().map(str::to_owned).collect()
}

/// Resident memory now, in bytes.
pub(crate) fn memory(pid: u32) -> u64 {
    in_status(pid, "VmRSS:")
}

/// Highest resident memory so far, in bytes.
pub(crate) fn peak_memory(pid: u32) -> u64 {
    in_status(pid, "VmHWM:")
}

fn in_status(pid: u32, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .and_then(|rest| rest.split_whitespace().next())
        .and_then(|kilobytes| kilobytes.parse::<u64>().ok())
        .unwrap_or(0)
        * 1024
}

/// Bytes written so far, to files and sockets.
pub(crate) fn written(pid: u32) -> u64 {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
    let bytes = io.lines().find_map(|line| line.strip_prefix("wchar: "));
    bytes.unwrap().parse().unwrap()
}

/// How many threads there are.
pub(crate) fn threads(pid: u32) -> usize {
    std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count)
}

/// How many sockets are open.
pub(crate) fn sockets(pid: u32) -> usize {
    socket_names(pid).unwrap().len()
}

/// Each as `socket:[inode]`; `None` if the process has ended.
fn socket_names(pid: u32) -> Option<Vec<String>> {
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let targets = descriptors.filter_map(|descriptor| descriptor.path().read_link().ok());
    let targets = targets.map(|target| target.to_string_lossy().into_owned());
    Some(targets.filter(|it| it.starts_with("socket:")).collect())
}

/// The IPv4 port that it listens on, for when its log may have lost that line.
pub(crate) fn listening_port(pid: u32) -> Option<u16> {
    const LISTEN: &str = "0A";
    let own = socket_names(pid)?;
    let table = std::fs::read_to_string(format!("/proc/{pid}/net/tcp")).ok()?;
    table.lines().find_map(|line| {
        let fields = Vec::from_iter(line.split_whitespace());
        let is_own = fields[3] == LISTEN && own.contains(&format!("socket:[{}]", fields[9]));
        u16::from_str_radix(fields[1].split_once(':').filter(|_| is_own)?.1, 16).ok()
    })
}
