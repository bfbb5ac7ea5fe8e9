//! Sends the Python project of a definition to a server, and tells the user what it consists of.

mod exclusions;
mod selection;

use super::client::Client;
use crate::cli::print_note;
use crate::project::manifest::MANIFEST;
use exclusions::Reason;
use highwater_core::batch::format_bytes;
use highwater_core::error::{Error, Result};
use highwater_server::definition::project::{Announced, CHUNK_BYTES, Project, ProjectFile};
use highwater_sql::Outline;
use reqwest::Method;
use selection::{Selection, UNLISTED_BYTES_MAX, UNLISTED_FILES_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The number of files that are named for each reason to leave them out.
const LEFT_OUT_SHOWN: usize = 8;

/// What a definition is submitted as.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// A file by itself.
    File,
    /// A part of a repository with a `highwater.toml`. Its Python must be the same in every checkout, and after edits of SQL.
    Repository,
}

/// Uploads what the server lacks of the project of a definition in `folder`. Returns its checksum and its paths, if it has one.
pub fn send(client: &Client, outline: &Outline, folder: &Path, scope: Scope) -> Result<Option<(String, Vec<String>)>> {
    let is_declared = !outline.listed_files().is_empty() || outline.requirements().is_some();
    if !(is_declared || uses_folder(outline, folder)) {
        return Ok(None);
    }
    let mut selection = Selection::of(outline, folder)?;
    if scope == Scope::Repository && outline.listed_files().is_empty() {
        selection.files.retain(|path| !path.ends_with(MANIFEST) && path.extension().is_none_or(|it| it != "sql"));
    }
    let code = code_of(&selection, outline);
    let uses_disk = scope == Scope::File
        && outline.listed_files().is_empty()
        && code.iter().any(|(_, text)| text.contains("__file__"));
    let project = manifest_of(&selection, uses_disk)?;
    let announced: Announced = client.send(Method::POST, &["projects"], &project)?;
    if client.shows_text() {
        print_listing(&selection, &project, &announced.missing);
    }
    print_advice(&selection, outline);
    warn_of_files_from_disk(&selection, &code, uses_disk);
    upload(client, &selection.root, &project, announced.missing)?;
    Ok(Some((announced.project, project.files.into_keys().collect())))
}

/// False if the definition's Python is inline or installed, and refers to nothing in `folder`.
fn uses_folder(outline: &Outline, folder: &Path) -> bool {
    let is_module =
        |word: &str| !word.is_empty() && (folder.join(word).is_dir() || folder.join(format!("{word}.py")).is_file());
    let refers = |line: &str| {
        let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
        line.contains("__file__") || (line.contains("import") && words.any(is_module))
    };
    outline.python_files.iter().any(|file| Path::new(file).is_relative() && folder.join(file).is_file())
        || outline.python_code.iter().flat_map(|code| code.lines()).any(refers)
}

/// The name and the text of each module, and of inline code.
fn code_of(selection: &Selection, outline: &Outline) -> Vec<(String, String)> {
    let modules = selection.files.iter().filter(|path| exclusions::is_code(path));
    let modules = modules.map(|path| (selection.name_of(path), fs::read_to_string(path).unwrap_or_default()));
    modules.chain(outline.python_code.iter().map(|text| ("the definition".to_owned(), text.clone()))).collect()
}

fn manifest_of(selection: &Selection, uses_disk: bool) -> Result<Project> {
    let mut files = BTreeMap::new();
    for path in &selection.files {
        files.insert(selection.name_of(path), ProjectFile::of(path).map_err(|error| unreadable(path, &error))?);
    }
    let origin = uses_disk.then(|| selection.folder.display().to_string());
    Ok(Project { folder: selection.name_of(&selection.folder), files, origin })
}

fn upload(client: &Client, root: &Path, project: &Project, mut missing: BTreeSet<String>) -> Result<()> {
    let mut chunks = Vec::new();
    for (name, file) in &project.files {
        for (index, checksum) in file.chunks.iter().enumerate() {
            let start = index as u64 * CHUNK_BYTES;
            if missing.remove(checksum) {
                chunks.push((checksum.as_str(), root.join(name), start, CHUNK_BYTES.min(file.bytes - start)));
            }
        }
    }
    client.upload_chunks(chunks.into_iter().map(|(checksum, path, start, bytes)| {
        let mut content = vec![0; bytes as usize];
        let read = File::open(&path).and_then(|file| file.read_exact_at(&mut content, start));
        read.map(|()| (checksum, content)).map_err(|error| unreadable(&path, &error))
    }))
}

fn unreadable(path: &Path, error: &std::io::Error) -> Error {
    Error::invalid(format!("'{}' cannot be read: {error}", path.display()))
        .help("if it is not a part of the Python project, add it to .gitignore, or list the others in 'python.files'")
}

fn print_listing(selection: &Selection, project: &Project, missing: &BTreeSet<String>) {
    let count = project.files.len();
    print_note(format!(
        "Python project: {count} file{}, {}",
        if count == 1 { "" } else { "s" },
        format_bytes(project.bytes())
    ));
    for (name, file) in &project.files {
        let remark = if file.chunks.iter().any(|chunk| missing.contains(chunk)) { " (new)" } else { "" };
        print_note(format!("{:>11}  {name}{remark}", format_bytes(file.bytes)));
    }
    for (reason, paths) in &selection.left_out {
        let mut names: Vec<String> = paths.iter().take(LEFT_OUT_SHOWN).map(|path| selection.name_of(path)).collect();
        if paths.len() > LEFT_OUT_SHOWN {
            names.push(format!("and {} more", paths.len() - LEFT_OUT_SHOWN));
        }
        print_note(format!("not sent ({}): {}", reason.text(), names.join(", ")));
    }
}

fn print_advice(selection: &Selection, outline: &Outline) {
    if selection.is_too_large {
        print_note(format!(
            "warning: the folder has more than {} or {UNLISTED_FILES_MAX} files, so only code is sent; \
             list the project's files with SET 'python.files' = '*.py, model.pkl'",
            format_bytes(UNLISTED_BYTES_MAX)
        ));
    }
    if outline.requirements().is_none() && selection.folder.join("requirements.txt").is_file() {
        print_note("note: to check the nodes' packages, SET 'python.requirements' = 'requirements.txt'");
    }
}

/// Warns of the files that `code` seems to open, and that will not come from the version.
fn warn_of_files_from_disk(selection: &Selection, code: &[(String, String)], uses_disk: bool) {
    let unsent =
        [Reason::Ignored, Reason::Link].into_iter().filter_map(|reason| selection.left_out.get(&reason)).flatten();
    let unsent: BTreeSet<&str> = unsent.filter_map(|path| path.file_name()?.to_str()).collect();
    // Python runs in the pipeline's directory, so a bare name reads whatever the node's disk has.
    let data = selection.files.iter().filter(|path| !exclusions::is_code(path));
    let data: BTreeSet<&str> = data.filter_map(|path| path.strip_prefix(&selection.folder).ok()?.to_str()).collect();
    for (module, code) in code {
        if uses_disk && let Some(name) = code.split(['"', '\'', '/']).find(|name| unsent.contains(*name)) {
            print_note(format!(
                "warning: {module} names '{name}', which is not sent, so each start reads it from the node's disk; \
                 to make it part of the version, list '.' and its path in 'python.files'"
            ));
        }
        let arguments = code.split(['(', '=']).filter_map(|rest| rest.trim_start().strip_prefix(['"', '\'']));
        let opened = arguments.filter_map(|rest| rest.split(['"', '\'']).next()).find(|name| data.contains(*name));
        if let Some(name) = opened.filter(|_| !code.contains("__file__")) {
            print_note(format!(
                "warning: {module} names '{name}' by a relative path, which leads to the node's disk and not to the submitted file; \
                 begin it with Path(__file__).parent"
            ));
        }
    }
}
