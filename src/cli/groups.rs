//! The commands that only group others: `show`, `state`, `server` and `dev`.

use super::local::{diff, explain, reconcile, replay, state, stop, tables, verify};
use super::remote::{context, node, pipelines, query};
use super::server::credentials;
use super::{bench, broker, generate};
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Show {
    /// Show a pipeline's steps, keys, emit modes and state bounds
    Plan(explain::Arguments),
    /// List a pipeline's tables and views, with their columns
    Tables(tables::Arguments),
    /// List the SQL functions
    Functions(tables::FunctionArguments),
    /// Query the materialized views of a pipeline on a server
    Rows(query::Arguments),
    /// Compare the results of two versions over recorded epochs
    Diff(diff::Arguments),
}

#[derive(Debug, Subcommand)]
pub enum State {
    #[command(flatten)]
    Stored(state::Command),
    /// Save the latest checkpoint as a named savepoint
    Save(stop::SavepointArguments),
    /// Replay recorded epochs, without writing to any sink
    Replay(replay::Arguments),
    /// Compare a mirror's copies with their source, or repair them
    Reconcile(reconcile::Arguments),
}

#[derive(Debug, Subcommand)]
pub enum Server {
    /// Save server addresses under names, and choose the default
    Context(context::Arguments),
    /// List or drain the nodes of a cluster
    Node(node::Arguments),
    /// Show the audit log of changes to pipelines and nodes
    Audit(pipelines::ListArguments),
    /// Create and print an access token
    Token(credentials::TokenArguments),
    /// Create TLS certificates for the nodes of a cluster
    Certs(credentials::CertsArguments),
}

#[derive(Debug, Subcommand)]
pub enum Dev {
    /// Run a Kafka-compatible broker on a loopback address
    Broker(broker::Arguments),
    /// Check exactly-once delivery by killing a pipeline's processes
    Verify(verify::Arguments),
    /// Benchmark Highwater against hand-written loops
    Bench(bench::Arguments),
    /// Print a shell completion script
    #[command(after_help = generate::COMPLETIONS_HELP)]
    Completions(generate::CompletionArguments),
    /// Print or write the man pages
    Man(generate::ManArguments),
}
