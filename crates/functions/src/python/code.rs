//! The module that a definition names, and the folder from which it imports others.

use highwater_core::bundle;
use highwater_core::error::{Error, Result};
use highwater_plan::RetiredSetting;
use serde::Serialize;
use std::path::Path;

/// A module of the user. `module_of` in `worker/project.py` takes its serialized form and its source.
#[derive(Debug, Clone, Serialize)]
pub struct Code {
    /// Its name in messages: a path as the definition writes it, a module's name, or `<function>` for inline code.
    pub file: String,
    /// The text that planning has read. It is empty for a module that is imported by its name.
    #[serde(skip)]
    pub source: Vec<u8>,
    kind: CodeKind,
    /// None on a server, for a version without a project.
    folder: Option<String>,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum CodeKind {
    File,
    Module,
    Inline,
}

impl Code {
    /// Reads the file that a definition in `folder` calls `written`.
    ///
    /// # Errors
    /// `Invalid` if it cannot be read.
    pub fn read(written: &str, folder: &Path) -> Result<Code> {
        let path = folder.join(written);
        let source = bundle::read(Path::new(written), &path)?.map_err(|error| {
            Error::invalid(format!("'{}' cannot be read: {error}", path.display()))
                .help("the path of a Python file is relative to the folder of the definition")
        })?;
        Ok(Code::new(CodeKind::File, written.to_owned(), source, folder))
    }

    /// The module `name`, which is installed or in the project of a definition in `folder`.
    pub fn module(name: &str, folder: &Path) -> Code {
        Code::new(CodeKind::Module, name.to_owned(), Vec::new(), folder)
    }

    /// The code of `function` in the text of a definition in `folder`.
    pub fn inline(function: &str, source: String, folder: &Path) -> Code {
        Code::new(CodeKind::Inline, format!("<{function}>"), source.into_bytes(), folder)
    }

    /// Makes this the code of a function, which some stored definitions load without their project.
    #[must_use]
    pub fn of_function(self) -> Code {
        if RetiredSetting::FunctionsWithoutProject.applies() { Code { folder: None, ..self } } else { self }
    }

    fn new(kind: CodeKind, file: String, source: Vec<u8>, folder: &Path) -> Code {
        let folder = bundle::project_folder(folder).map(|folder| folder.display().to_string());
        Code { file, source, kind, folder }
    }
}
