//! Runs the pages that walk a reader through servers, step by step: the tutorial, and the way from one server to three.

use super::{PATIENCE, own_network};
use crate::support::documents::root;
use crate::support::snippets::{blocks, is_like, shell, split_commands};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::fs;
use std::process::Child;
use std::time::{Duration, Instant};

/// Commands that change nothing. They are repeated until they print what the page says, as a reader would.
const LOOKS: [&str; 7] = [
    "highwater status",
    "highwater server node ls",
    "highwater server audit",
    "highwater show diff",
    "psql ",
    "sort ",
    "timeout ",
];

/// The background jobs of a shell, by number.
#[derive(Default)]
struct Jobs(BTreeMap<usize, Child>);

impl Jobs {
    fn add(&mut self, job: Child) {
        self.0.insert(self.0.keys().last().map_or(1, |last| last + 1), job);
    }

    fn end(&mut self, number: usize) {
        let mut job = self.0.remove(&number).unwrap();
        kill(Pid::from_raw(job.id() as i32), Signal::SIGTERM).unwrap();
        assert!(job.wait().unwrap().success());
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        self.0.values_mut().for_each(|job| drop(job.kill().and_then(|()| job.wait())));
    }
}

/// Runs the `console cluster` blocks of `page` in an empty folder, and returns the names of the files that are there afterwards.
///
/// Addresses on loopback, and those that the program takes by default, are replaced by ones that no other test uses.
fn walk(page: &str) -> Vec<String> {
    let (folder, network, mut jobs) = (tempfile::tempdir().unwrap(), own_network(), Jobs::default());
    let shell = |command: &str| {
        let mut shell = shell(command, folder.path());
        shell.env("XDG_CONFIG_HOME", folder.path().join("config")).env("XDG_STATE_HOME", folder.path().join("state"));
        shell.env("PSQLRC", "/dev/null").env_remove("HIGHWATER_LOG");
        shell
    };
    let printed = |command: &str| String::from_utf8(shell(command).output().unwrap().stdout).unwrap();
    for block in blocks(&root().join(page)) {
        let text = block.text.replace("127.0.0.", &network);
        if block.info[0] == "sql" {
            fs::write(folder.path().join(&block.info[1]), &text).unwrap();
        }
        if block.info != ["console", "cluster"] {
            continue;
        }
        for (command, expected) in split_commands(&text) {
            if let Some(job) = command.strip_suffix('&') {
                let mut job = format!("exec {job}");
                if job.contains(" broker") {
                    job += &format!("--listen {network}1:9092");
                } else if !job.contains("--listen") {
                    job += &format!("--listen {network}1");
                    printed(&format!(
                        "highwater server context set walk http://{network}1:7420 && highwater server context use walk"
                    ));
                }
                jobs.add(shell(&job).spawn().unwrap());
            } else if let Some((numbers, _)) = command.strip_prefix("kill %").and_then(|rest| rest.split_once(';')) {
                numbers.split(" %").for_each(|number| jobs.end(number.parse().unwrap()));
            } else {
                let (start, mut found) = (Instant::now(), printed(command));
                while !is_like(&found.lines().collect::<Vec<_>>(), &expected) {
                    let may_come = LOOKS.iter().any(|look| command.starts_with(look)) && start.elapsed() < PATIENCE;
                    assert!(may_come, "{}: `{command}` printed\n{found}\n{}", block.place, printed("tail -n 20 *.log"));
                    std::thread::sleep(Duration::from_millis(200));
                    found = printed(command);
                }
            }
        }
    }
    assert!(jobs.0.is_empty(), "{page} leaves a job running");
    printed("ls").lines().map(str::to_owned).collect()
}

#[test]
fn the_walk_from_one_server_to_three_holds() {
    assert!(walk("docs/operations/cluster.md").contains(&"c.log".to_owned()));
}

#[test]
fn the_walk_from_init_to_a_reviewed_change_holds() {
    assert!(walk("docs/guides/repository.md").contains(&"plan.json".to_owned()));
}

#[test]
#[ignore = "needs psql"]
fn the_tutorial_holds() {
    assert!(walk("docs/learn/tutorial.md").contains(&"server.log".to_owned()));
}
