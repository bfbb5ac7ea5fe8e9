//! Servers, fixtures and oracles that the test programs share.
#![allow(dead_code, reason = "each test program uses a part of it")]

pub mod clock;
pub mod contract;
pub mod documents;
pub mod functions;
pub mod iceberg;
pub mod kafka;
pub mod landing;
pub mod manifests;
pub mod nexmark;
pub mod outside;
pub mod pipeline;
pub mod postgres;
pub mod queries;
pub mod snippets;
pub mod sources;
pub mod waiting;
pub mod web;
