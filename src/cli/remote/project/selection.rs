//! Chooses the files of a Python project: those that `python.files` lists, or else the folders of the definition and of its code.

use super::exclusions::{
    Reason, UsedPaths, WITHIN_NAMES, is_code, join_pattern, outline_of_definition, recognize, split_at_wildcards,
};
use glob::Pattern;
use highwater_core::batch::format_bytes;
use highwater_core::error::{Error, Result};
use highwater_core::text::decode_lossy;
use highwater_server::definition::project::{PROJECT_BYTES_MAX, PROJECT_FILES_MAX};
use highwater_sql::Outline;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

/// The limits of a project whose files are not listed. Above them only its code is sent.
pub const UNLISTED_BYTES_MAX: u64 = 256 << 20;
pub const UNLISTED_FILES_MAX: usize = 2000;

/// The number of folders after which a search is given up, as for a definition that lies in a home directory.
const FOLDERS_MAX: usize = 20_000;

/// The files of a project. All paths are absolute.
#[derive(Default)]
pub struct Selection {
    /// The innermost folder that contains all of the project.
    pub root: PathBuf,
    /// The folder of the definition.
    pub folder: PathBuf,
    pub files: BTreeSet<PathBuf>,
    pub left_out: BTreeMap<Reason, BTreeSet<PathBuf>>,
    /// True if files were left out because of the limits.
    pub is_too_large: bool,
}

/// A file, a folder or a pattern to send.
struct Entry {
    /// The part before the first wildcard.
    fixed: PathBuf,
    pattern: Pattern,
}

/// A search of the project's root.
struct Search<'a> {
    entries: &'a [Entry],
    /// False if only code is taken.
    takes_data: bool,
    bytes_left: u64,
    files_left: usize,
    folders_left: usize,
    used: UsedPaths,
    found: Selection,
}

impl Selection {
    /// The project of a definition in `folder`.
    pub fn of(outline: &Outline, folder: &Path) -> Result<Selection> {
        let folder = folder.canonicalize().map_err(|error| Error::invalid(format!("{}: {error}", folder.display())))?;
        let relative = outline.python_files.iter().map(String::as_str).filter(|file| Path::new(file).is_relative());
        let code: Vec<&str> = relative.filter(|file| folder.join(file).is_file()).collect();
        let listed = outline.listed_files();
        let declared: Vec<&str> = listed.iter().copied().chain(outline.requirements()).collect();
        let mut entries = declared.iter().map(|entry| Entry::parse(entry, &folder)).collect::<Result<Vec<_>>>()?;
        let mut homes = vec![folder.clone()];
        homes.extend(code.iter().map(|file| outermost_package(&join(&folder, format!("{file}/..")))));
        if listed.is_empty() {
            entries.extend(homes.iter().filter_map(|home| Entry::new(home.clone(), "")));
        }
        let root = root_of(&folder, code.iter().chain(&declared).copied(), &homes[1..]);
        let empty = || Selection { root: root.clone(), folder: folder.clone(), ..Selection::default() };
        let search = |takes_data, bytes_left, files_left| {
            let mut used = UsedPaths::default();
            used.add(outline, &folder);
            let mut search = Search {
                entries: &entries,
                takes_data,
                bytes_left,
                files_left,
                folders_left: FOLDERS_MAX,
                used,
                found: empty(),
            };
            search.add_folder(&root, &rules_above(&root)?).map(|()| search.found)
        };
        let mut selection = if listed.is_empty() {
            search(true, UNLISTED_BYTES_MAX, UNLISTED_FILES_MAX).unwrap_or_else(|| Selection {
                is_too_large: true,
                ..search(false, UNLISTED_BYTES_MAX, UNLISTED_FILES_MAX).unwrap_or_else(empty)
            })
        } else {
            search(true, PROJECT_BYTES_MAX, PROJECT_FILES_MAX).ok_or_else(too_large)?
        };
        // these are sent with the definition in any case
        code.iter().for_each(|file| selection.add(join(&folder, file)));
        declared.iter().zip(&entries).try_for_each(|(written, entry)| selection.expect_match(written, entry))?;
        Ok(selection)
    }

    /// The name of `path` in the project.
    pub fn name_of(&self, path: &Path) -> String {
        path.strip_prefix(&self.root).unwrap_or(path).display().to_string()
    }

    fn add(&mut self, file: PathBuf) {
        self.left_out.retain(|_, paths| !paths.remove(&file) || !paths.is_empty());
        if file.is_file() {
            self.files.insert(file);
        }
    }

    fn expect_match(&self, written: &str, entry: &Entry) -> Result<()> {
        if self.files.iter().any(|path| entry.selects(path)) {
            return Ok(());
        }
        let concerns = |path: &PathBuf| entry.selects(path) || entry.fixed.starts_with(path);
        let Some((reason, _)) = self.left_out.iter().find(|(_, paths)| paths.iter().any(concerns)) else {
            return Err(Error::invalid(format!("the Python project has no file that matches '{written}'"))
                .help("'python.files' and 'python.requirements' are relative to the folder of the definition"));
        };
        let advice = if reason.is_final() {
            "such files are never sent: put it on the nodes in another way"
        } else {
            "to send such a file, list its own path without wildcards"
        };
        Err(Error::invalid(format!("'{written}' cannot be sent with the Python project ({})", reason.text()))
            .help(advice))
    }
}

impl Entry {
    fn new(fixed: PathBuf, wildcards: &str) -> Option<Entry> {
        Some(Entry { pattern: join_pattern(&fixed, wildcards)?, fixed })
    }

    fn parse(written: &str, folder: &Path) -> Result<Entry> {
        let (fixed, wildcards) = split_at_wildcards(written);
        Entry::new(join(folder, fixed), wildcards).filter(|_| Path::new(written).is_relative()).ok_or_else(|| {
            Error::invalid(format!("'{written}' is not a path or a pattern within the Python project"))
                .help("write it relative to the folder of the definition, as in 'models/current.pkl' or '**/*.py'")
        })
    }

    fn selects(&self, path: &Path) -> bool {
        path.ancestors().any(|path| self.pattern.matches_path_with(path, WITHIN_NAMES))
    }
}

impl Search<'_> {
    /// Adds the files below `folder`. None if that exceeds a limit.
    fn add_folder(&mut self, folder: &Path, inherited: &[Gitignore]) -> Option<()> {
        self.folders_left = self.folders_left.checked_sub(1)?;
        let rules = [inherited, &[read_rules(folder, ".gitignore")?]].concat();
        let mut paths: Vec<PathBuf> =
            fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        paths.sort_unstable();
        let mut definitions = BTreeSet::new();
        for path in &paths {
            if let Some(outline) = outline_of_definition(path) {
                self.used.add(&outline, folder);
                definitions.insert(path);
            }
        }
        for path in &paths {
            let is_folder = path.is_dir();
            let is_named = self.entries.iter().any(|entry| entry.fixed.starts_with(path));
            let is_wanted = if is_folder {
                self.entries.iter().any(|entry| path.starts_with(&entry.fixed))
            } else {
                (self.takes_data || is_code(path)) && self.entries.iter().any(|entry| entry.selects(path))
            };
            if !is_named && (!is_wanted || definitions.contains(path) || path.ends_with("__pycache__")) {
                continue;
            }
            let reason = self.reason_against(path, &rules).filter(|reason| reason.is_final() || !is_named);
            if let Some(reason) = reason.filter(|_| !self.found.folder.starts_with(path)) {
                self.found.left_out.entry(reason).or_default().insert(path.clone());
            } else if is_folder {
                self.add_folder(path, &rules)?;
            } else {
                self.bytes_left = self.bytes_left.checked_sub(path.metadata().map_or(0, |metadata| metadata.len()))?;
                self.files_left = self.files_left.checked_sub(1)?;
                self.found.files.insert(path.clone());
            }
        }
        Some(())
    }

    /// The weightiest reason not to send `path`.
    fn reason_against(&self, path: &Path, rules: &[Gitignore]) -> Option<Reason> {
        let Ok(target) = path.canonicalize() else { return Some(Reason::Unreadable) };
        let mut reasons = vec![recognize(path), is_ignored(path, rules).then_some(Reason::Ignored)];
        if !is_code(path) && !path.join("__init__.py").exists() {
            reasons.push(self.used.find(&target));
            // a table may read the very folder that has the code
            reasons.push(
                target.parent().and_then(|parent| self.used.find(parent)).filter(|used| *used == Reason::TableData),
            );
        }
        if path.is_symlink() {
            reasons.extend([
                recognize(&target),
                (!is_code(path) || !is_code(&target) || path.is_dir()).then_some(Reason::Link),
            ]);
        }
        reasons.into_iter().flatten().min()
    }
}

/// The rules that `folder` inherits from the repository around it, from the outermost to the innermost.
fn rules_above(folder: &Path) -> Option<Vec<Gitignore>> {
    let Some(repository) = folder.ancestors().find(|above| above.join(".git").exists()) else {
        return Some(Vec::new());
    };
    let between = folder.ancestors().skip(1).take_while(|above| above.starts_with(repository));
    let files: Vec<_> = between.map(|above| (above, ".gitignore")).chain([(repository, ".git/info/exclude")]).collect();
    files.into_iter().rev().map(|(base, file)| read_rules(base, file)).collect()
}

/// The rules in `file`, which is in `base`. They apply without Git, too, since a build often has only an export of its repository.
/// None if they exceed the library's limits.
fn read_rules(base: &Path, file: &str) -> Option<Gitignore> {
    let mut rules = GitignoreBuilder::new(base);
    for line in decode_lossy(&fs::read(base.join(file)).unwrap_or_default()).lines() {
        // The library reads braces as alternatives, but for Git they are part of the name.
        let line = ["{", "}"].into_iter().fold(line.to_owned(), |line, brace| {
            let escaped = format!("\\{brace}");
            line.replace(&escaped, brace).replace(brace, &escaped)
        });
        // Git passes over a malformed pattern, too.
        let _ = rules.add_line(None, line.trim_end_matches(['\t', '\r']));
    }
    rules.build().ok()
}

/// The innermost of the `rules` that say anything about `path` decide.
fn is_ignored(path: &Path, rules: &[Gitignore]) -> bool {
    let mut verdicts = rules.iter().rev().map(|rules| rules.matched(path, path.is_dir()));
    verdicts.find(|verdict| !verdict.is_none()).is_some_and(|verdict| verdict.is_ignore())
}

fn too_large() -> Error {
    let limit = format_bytes(PROJECT_BYTES_MAX);
    Error::invalid(format!("'python.files' lists more than a project may have: {limit} in {PROJECT_FILES_MAX} files"))
        .help("list fewer files, and let the code fetch larger data from an object store")
}

/// `relative` as seen from `folder`, without `.` and `..`. Symbolic links are kept, since the code knows their names.
fn join(folder: &Path, relative: impl AsRef<Path>) -> PathBuf {
    let mut path = folder.to_owned();
    for part in relative.as_ref().components() {
        match part {
            Component::ParentDir => drop(path.pop()),
            Component::Normal(name) => path.push(name),
            _ => {}
        }
    }
    path
}

fn is_package(folder: &Path) -> bool {
    folder.join("__init__.py").is_file()
}

/// The top-level package that `folder` belongs to; `folder` itself if it is no package.
fn outermost_package(folder: &Path) -> PathBuf {
    folder.ancestors().take_while(|above| is_package(above)).last().unwrap_or(folder).to_owned()
}

/// The innermost folder that none of the paths leaves that are `written` in `folder`, and in which the packages among `homes` have their
/// names.
fn root_of<'a>(folder: &Path, written: impl Iterator<Item = &'a str>, homes: &[PathBuf]) -> PathBuf {
    let steps = written.flat_map(|path| Path::new(path).ancestors());
    let mut inside: Vec<PathBuf> = steps.map(|step| join(folder, step)).collect();
    inside.extend(homes.iter().filter(|home| is_package(home)).map(|home| join(home, "..")));
    folder.ancestors().find(|root| inside.iter().all(|path| path.starts_with(root))).unwrap_or(folder).to_owned()
}
