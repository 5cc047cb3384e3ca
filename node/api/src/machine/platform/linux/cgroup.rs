//! The memory limits of a process's control group and of those above it (cgroups(7), both versions).

use std::path::Path;

use super::{number, text};

/// The memory that one group may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    pub(super) bytes: u64,
    /// The page cache counts as available, as it does for a machine.
    pub(super) available_bytes: u64,
    /// The kernel's buffers for the group's sockets. Only version 2 counts them towards the limit.
    pub(super) socket_bytes: u64,
}

impl Limit {
    /// Returns the buffers for sockets that do not fit beside a process which uses so many bytes.
    pub(super) fn sockets_beyond(&self, process_bytes: u64) -> u64 {
        self.socket_bytes.saturating_sub(self.bytes.saturating_sub(process_bytes))
    }
}

/// Returns all limits. `groups`: the process's file `cgroup`; `root`: where the groups are mounted.
pub(super) fn limits(groups: &str, root: &Path) -> Vec<Limit> {
    let mut limits = Vec::new();
    for (controllers, group) in groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')) {
        let (root, limit_files, used): (_, &[&str], _) = match controllers {
            // Above `memory.high` the kernel takes the page cache away, and slows the process down.
            "" => (root.to_owned(), &["memory.max", "memory.high"], "anon "),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (root.join("memory"), &["memory.limit_in_bytes"], "total_rss ")
            }
            _ => continue,
        };
        // A container may have its own group at the root, and none of those that the path names.
        for folder in Path::new(group.trim_start_matches('/')).ancestors().map(|group| root.join(group)) {
            let limit = |file: &&str| text(folder.join(file)).trim().parse::<u64>().ok();
            let figures = text(folder.join("memory.stat"));
            // Version 1 shows the limit of the parents that a container cannot see.
            let above =
                figures.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")).map(number);
            let Some(bytes) = limit_files.iter().filter_map(limit).chain(above).min() else { continue };
            let figure = |name| figures.lines().find_map(|line| line.strip_prefix(name)).map_or(0, number);
            let socket_bytes = figure("sock ");
            let available_bytes = bytes.saturating_sub(figure(used) + socket_bytes);
            limits.push(Limit { bytes, available_bytes, socket_bytes });
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_the_group_and_of_its_parents_count_in_both_versions() {
        let root = tempfile::tempdir().unwrap();
        for (file, content) in [
            ("system.slice/caskd.service/memory.max", "max\n"),
            ("system.slice/memory.max", "1000\n"),
            ("system.slice/memory.stat", "anon_thp 1\nanon 300\nfile 550\nsock_throttled 9\nsock 100\n"),
            ("system.slice/memory.high", "max\n"),
            ("high/memory.max", "900\n"),
            ("high/memory.high", "800\n"),
            ("high/only/memory.high", "400\n"),
            ("memory/memory.limit_in_bytes", "500\n"),
            ("memory/memory.stat", "rss 1\ntotal_rss 600\n"),
            ("memory/pod/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/pod/memory.stat", "hierarchical_memory_limit 300\ntotal_rss 100\n"),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, content).unwrap();
        }
        let of = |groups| limits(groups, root.path());
        let limit = |bytes, available_bytes| Limit { bytes, available_bytes, socket_bytes: 0 };
        let of_service = of("0::/system.slice/caskd.service\n");
        assert_eq!(of_service, [Limit { socket_bytes: 100, ..limit(1000, 600) }]);
        assert_eq!(
            [2000, 1000, 950, 500].map(|bytes| of_service[0].sockets_beyond(bytes)),
            [100, 100, 50, 0]
        );
        assert_eq!(of("5:cpu:/a\n4:memory:/docker/a:b\n"), [limit(500, 0)]);
        assert_eq!(of("0::/high/only\n"), [400, 800].map(|bytes| limit(bytes, bytes)));
        assert_eq!(of("4:memory:/pod\n")[0], limit(300, 200));
        assert_eq!(of("0::/user.slice\n"), []);
    }
}
