//! One connection: reads requests and writes their responses, in order. A malformed request closes its connection and affects no other.

use crate::admin;
use crate::protocol::{Api, ErrorCode, Request};
use crate::server::Server;
use crate::wire::{Disconnect, Reader, WireResult, Writer};
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;

/// Every request has at least an API key, a version and a correlation id.
const REQUEST_BYTES_MIN: usize = 8;
/// Size of the buffer that a connection keeps between requests. At most half of it is reserved before a request's bytes arrive.
const BUFFER_BYTES: usize = 2 << 20;

impl Server {
    /// Handles requests until the peer closes the connection or sends something malformed, or the broker stops.
    pub fn serve(&self, mut stream: &TcpStream) {
        let host = stream.peer_addr().map_or_else(|_| String::new(), |peer| peer.ip().to_string());
        // Nagle's algorithm would delay the end of a response.
        let _ = stream.set_nodelay(true);
        let mut frame = Vec::new();
        while let Ok(true) = self.read_frame(stream, &mut frame) {
            let handled = self.handle_request(&frame, &host);
            if frame.capacity() > BUFFER_BYTES {
                frame = Vec::new();
            }
            let written = match handled {
                Ok(Some(response)) => stream.write_all(&response),
                Ok(None) => Ok(()),
                Err(Disconnect(reason)) => {
                    tracing::debug!("connection from {host} closed: {reason}");
                    return;
                }
            };
            if written.is_err() {
                return;
            }
        }
    }

    /// Reads the next request; false if there is none or its length is not allowed. Memory grows with the bytes that arrive.
    fn read_frame(&self, mut stream: &TcpStream, frame: &mut Vec<u8>) -> io::Result<bool> {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if !(REQUEST_BYTES_MIN..=self.config.request_bytes_max).contains(&length) {
            tracing::debug!("a request of {length} bytes is not allowed");
            return Ok(false);
        }
        frame.clear();
        frame.reserve(length.min(BUFFER_BYTES / 2));
        stream.take(length as u64).read_to_end(frame)?;
        Ok(frame.len() == length && !self.is_stopping())
    }

    /// Handles a request and returns the response frame; none if the client expects no response.
    pub fn handle_request(&self, frame: &[u8], client_host: &str) -> WireResult<Option<Vec<u8>>> {
        let input = &mut Reader::new(frame);
        let (key, version, correlation) = (input.i16()?, input.i16()?, input.i32()?);
        let client_id = input.text_or_null()?.unwrap_or_default();
        let (api, versions) = Api::find(key).ok_or(Disconnect("unknown kind of request"))?;
        let out = &mut Writer::frame(correlation);
        if !versions.contains(&version) {
            if api != Api::Versions {
                return Err(Disconnect("unsupported version of a request"));
            }
            // So a client of any version learns which versions are supported.
            admin::write_api_versions(out, 0, ErrorCode::UnsupportedVersion as i16);
            return Ok(Some(std::mem::take(out).into_frame()));
        }
        (input.flexible, out.flexible) = (api.is_flexible(version), api.is_flexible(version));
        input.tags()?;
        out.tags();
        let request = &Request { version, client_id, client_host };
        match api {
            Api::Produce => {
                if !self.on_produce(request, input, out)? {
                    return Ok(None);
                }
            }
            Api::Fetch => self.on_fetch(request, input, out)?,
            Api::ListOffsets => self.on_list_offsets(request, input, out)?,
            Api::Metadata => self.on_metadata(request, input, out)?,
            Api::OffsetCommit => self.on_offset_commit(request, input, out)?,
            Api::OffsetFetch => self.on_offset_fetch(request, input, out)?,
            Api::FindCoordinator => self.on_find_coordinator(request, input, out)?,
            Api::JoinGroup => self.on_join_group(request, input, out)?,
            Api::Heartbeat => self.on_heartbeat(request, input, out)?,
            Api::LeaveGroup => self.on_leave_group(request, input, out)?,
            Api::SyncGroup => self.on_sync_group(request, input, out)?,
            Api::DescribeGroups => self.on_describe_groups(request, input, out)?,
            Api::ListGroups => self.on_list_groups(request, input, out)?,
            Api::Versions => self.on_api_versions(request, out),
            Api::CreateTopics => self.on_create_topics(request, input, out)?,
            Api::DeleteTopics => self.on_delete_topics(request, input, out)?,
            Api::InitProducerId => self.on_init_producer_id(request, input, out)?,
            Api::AddPartitionsToTxn => self.on_add_partitions_to_txn(request, input, out)?,
            Api::AddOffsetsToTxn => self.on_add_offsets_to_txn(request, input, out)?,
            Api::EndTxn => self.on_end_txn(request, input, out)?,
            Api::TxnOffsetCommit => self.on_txn_offset_commit(request, input, out)?,
            Api::DescribeConfigs => self.on_describe_configs(request, input, out)?,
            Api::CreatePartitions => self.on_create_partitions(request, input, out)?,
            Api::DeleteGroups => self.on_delete_groups(request, input, out)?,
        }
        Ok(Some(std::mem::take(out).into_frame()))
    }
}
