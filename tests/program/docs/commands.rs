//! The command reference matches the output of `--help`, and all commands follow the conventions in its introduction.

use super::references::{check_page, escape};
use std::process::{Command, Output};

const PAGE: &str = "docs/reference/commands.md";

/// Commands for contributors, whose flags the page leaves to `--help`.
const WITHOUT_FLAGS: [&str; 1] = ["dev bench"];

/// A command, an argument or a flag, with its description.
type Entry = (String, String);

/// What `-h` prints for a command.
struct Help {
    /// The words after `highwater`.
    command: String,
    about: String,
    usage: String,
    /// Each heading with its entries.
    sections: Vec<(String, Vec<Entry>)>,
}

fn call(line: &str) -> Output {
    // The help shows the values of variables, and is wrapped by COLUMNS.
    Command::new(env!("CARGO_BIN_EXE_highwater")).args(line.split_whitespace()).env_clear().output().unwrap()
}

impl Help {
    fn of(command: &str) -> Help {
        let text = String::from_utf8(call(&format!("{command} -h")).stdout).unwrap();
        let (about, rest) = text.split_once("\n\nUsage: ").unwrap_or_else(|| panic!("{command}: {text}"));
        let (usage, rest) = rest.split_once("\n\n").unwrap();
        let usage = usage.lines().next().unwrap().replace(" [OPTIONS]", "");
        let mut help = Help { command: command.to_owned(), about: about.to_owned(), usage, sections: Vec::new() };
        rest.lines().for_each(|line| help.add_line(line));
        help
    }

    fn add_line(&mut self, line: &str) {
        let text = line.trim();
        let indent = line.len() - line.trim_start().len();
        if indent == 0 {
            self.sections.extend(text.strip_suffix(':').map(|heading| (heading.to_owned(), Vec::new())));
            return;
        }
        let (_, entries) = self.sections.last_mut().expect("a heading comes first");
        if indent == 2 || indent == 6 {
            let (name, description) = text.split_once("  ").unwrap_or((text, ""));
            entries.push((name.to_owned(), description.trim().to_owned()));
            return;
        }
        let (_, description) = entries.last_mut().expect("an entry comes before its further lines");
        *description = format!("{description} {text}").trim().to_owned();
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.sections.iter().flat_map(|(_, entries)| entries)
    }

    /// Its arguments and flags, without those of the whole program.
    fn flags(&self) -> Vec<&Entry> {
        let is_own = |name: &str| name != "-h, --help" && !name.starts_with("--log");
        self.entries().filter(|(name, _)| name.starts_with(['-', '<', '[']) && is_own(name)).collect()
    }

    /// The arguments and flags that the page lists. It leaves out `<NAME>: Name of the pipeline` and the like,
    /// and the usual `--format`, which its introduction describes.
    fn listed_flags(&self) -> Vec<&Entry> {
        let mut flags = self.flags();
        flags.retain(|(name, description)| {
            let is_plain_name =
                name.starts_with('<') && description.split(' ').count() == 4 && description.starts_with("Name of the ");
            let is_usual_format =
                name.starts_with("--format") && description.ends_with("[default: text] [possible values: text, json]");
            !is_plain_name && !is_usual_format
        });
        flags
    }

    /// The help of its subcommands at any depth.
    fn descendants(&self) -> Vec<Help> {
        let mut all = Vec::new();
        for (name, _) in self.entries().filter(|(name, _)| name.starts_with(char::is_alphabetic) && name != "help") {
            let child = Help::of(format!("{} {name}", self.command).trim());
            let below = child.descendants();
            all.push(child);
            all.extend(below);
        }
        all
    }

    /// True if it does nothing without a subcommand.
    fn is_group(&self) -> bool {
        self.usage.ends_with("<COMMAND>")
    }
}

fn list_item((name, description): &Entry) -> String {
    let description = description.replace("[possible values: ", "[");
    format!("- `{name}`: {}\n", escape(&description))
}

#[test]
fn documents_say_what_commands_there_are() {
    let program = Help::of("");
    let commands = program.descendants();
    assert!(commands.len() > 35, "only {} commands were found", commands.len());
    let takers = |flag: &Entry| {
        let takers = commands.iter().filter(|help| help.flags().contains(&flag));
        Vec::from_iter(takers.map(|help| format!("`{}`", help.command)))
    };

    let mut page = "\n| To | Commands |\n|---|---|\n".to_owned();
    for (heading, entries) in program.sections.iter().filter(|(heading, _)| heading != "Options") {
        let links = Vec::from_iter(entries.iter().map(|(name, _)| format!("[`{name}`](#highwater-{name})")));
        page += &format!("| {heading} | {} |\n", links.join(", "));
    }

    // The flags of several commands, by those commands.
    let mut shared: Vec<(Vec<String>, Vec<&Entry>)> = Vec::new();
    for help in &commands {
        let is_top = !help.command.contains(' ');
        if is_top {
            page += &format!("\n## highwater {}\n", help.command);
        }
        if help.is_group() {
            continue;
        }
        page += &format!("\n**`{}`**: {}.\n", help.usage.trim_start_matches("highwater "), escape(&help.about));
        if WITHOUT_FLAGS.contains(&help.command.as_str()) {
            page += "Its `--help` lists the flags.\n";
            continue;
        }
        let (own, common): (Vec<_>, Vec<_>) = help.listed_flags().into_iter().partition(|flag| takers(flag).len() == 1);
        if !own.is_empty() {
            page += &format!("\n{}", String::from_iter(own.into_iter().map(list_item)));
        }
        for flag in common {
            let commands = takers(flag);
            match shared.iter_mut().find(|(others, _)| *others == commands) {
                Some((_, flags)) if flags.contains(&flag) => {}
                Some((_, flags)) => flags.push(flag),
                None => shared.push((commands, vec![flag])),
            }
        }
    }

    let logging = program.entries().filter(|(name, _)| name.starts_with("--log"));
    page += &format!("\n## Shared flags\n\nAll commands:\n\n{}", String::from_iter(logging.map(list_item)));
    for (commands, flags) in shared {
        page += &format!("\n{}:\n\n{}", commands.join(", "), String::from_iter(flags.into_iter().map(list_item)));
    }
    check_page(PAGE, &page);
}

#[test]
fn the_help_is_short() {
    let program = Help::of("");
    let listed = Vec::from_iter(program.entries().filter(|(name, _)| !name.starts_with('-')));
    assert!(listed.len() <= 20, "{listed:?}");
    for (name, about) in listed {
        assert!(about.len() <= 68, "the line of {name} does not fit into 80 columns");
    }
}

#[test]
fn every_command_that_prints_data_takes_format_json() {
    const WITHOUT_DATA: [&str; 8] = [
        "init",
        "server",
        "server context set",
        "server context use",
        "server context rm",
        "dev broker",
        "dev completions",
        "dev man",
    ];
    for help in Help::of("").descendants().iter().filter(|help| !help.is_group()) {
        let command = help.command.as_str();
        let is_accepted = call(&format!("{command} --format json --help")).status.success();
        assert_eq!(is_accepted, !WITHOUT_DATA.contains(&command), "{command}");
    }
}
