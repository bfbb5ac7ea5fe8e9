//! The snippets, links and generated tables of the manual.

mod advice;
mod commands;
mod links;
mod options;
mod readme;
mod references;
