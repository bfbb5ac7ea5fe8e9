//! The program as people call it: its command line, its shell, its processes, the documents' snippets, its development broker.

mod bench;
mod broker;
mod cli;
#[path = "support/documents.rs"]
mod documents;
mod flink_programs;
mod links;
mod memory;
mod page;
#[path = "support/ports.rs"]
mod ports;
mod processes;
mod readme;
mod references;
mod released;
mod server;
mod shell;
mod text_files;
