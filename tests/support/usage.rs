//! What a process has used, as the kernel counts it.

use std::time::Duration;

/// Processor time of all threads so far, user and system.
pub(crate) fn cpu(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let ticks: u64 = after_name
        .split_whitespace()
        .skip(11)
        .take(2)
        .filter_map(|field| field.parse::<u64>().ok())
        .sum();
    // The kernel's USER_HZ is 100 on every Linux in use.
    Duration::from_millis(ticks * 10)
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
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))
        .unwrap()
        .flatten();
    let targets = descriptors.filter_map(|descriptor| descriptor.path().read_link().ok());
    targets
        .filter(|target| target.to_string_lossy().starts_with("socket:"))
        .count()
}
