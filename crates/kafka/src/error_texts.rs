//! The only decisions that go by librdkafka's words. Its C interface gives a code and a line of text, and these cases have no code of
//! their own. `tests/suite/library_errors/mod.rs` provokes each text that decides more than a warning.

/// True if a broker has refused a login for a reason that says nothing about the credentials. Both texts are the broker's own: Amazon MSK
/// has a rate limit, and Kafka keeps the principal of a connection, although temporary keys may come with another.
pub(crate) fn is_login_put_off(reason: &str) -> bool {
    ["Too many connects", "Cannot change principals during re-authentication"]
        .iter()
        .any(|cause| reason.contains(cause))
}

/// True if a login has failed because its connection was lost or timed out, which says nothing about the credentials.
pub(crate) fn is_login_interrupted(reason: &str) -> bool {
    let causes = [
        "handshake failed: Local: Broker transport failure",
        "handshake failed: Local: Timed out",
        "handshake failed: Local: SSL error",
        "Disconnected",
    ];
    causes.iter().any(|cause| reason.contains(cause))
}

/// If the broker's certificate is not trusted: `reason` without librdkafka's advice, which names properties that tables do not have.
pub(crate) fn untrusted_broker(reason: &str) -> Option<&str> {
    reason.contains("certificate verify failed").then(|| before(reason, ", verify that ssl.ca.location"))
}

/// If the broker does not accept this client's certificate: `reason` without librdkafka's advice.
pub(crate) fn refused_certificate(reason: &str) -> Option<&str> {
    let is_about_certificate = ["certificate", "unknown ca", "handshake failure"].iter().any(|of| reason.contains(of));
    (reason.contains(" alert ") && is_about_certificate).then(|| before(reason, " (see ssl.key.location"))
}

/// True if `reason` is about the connection to a group's coordinator, over which no record is read.
pub(crate) fn is_about_coordinator(reason: &str) -> bool {
    reason.starts_with("GroupCoordinator: ")
}

/// True for the line of `debug=protocol` that says that a request to end a transaction was sent.
///
/// librdkafka's interceptors would tell by the API key, but can only be added while a client is created, which the rdkafka crate does not
/// allow. If this line or the next changes, no commit counts as settled: a sink then fails, and writes nothing twice.
pub(crate) fn is_end_request(facility: &str, line: &str) -> bool {
    facility == "SEND" && line.contains("Sent EndTxnRequest")
}

/// True for the line that says that the response to such a request has arrived.
pub(crate) fn is_end_response(facility: &str, line: &str) -> bool {
    facility == "RECV" && line.contains("Received EndTxnResponse")
}

/// True for the line of `debug=feature` that says that a broker has the request that ends a transaction.
pub(crate) fn offers_transactions(facility: &str, line: &str) -> bool {
    facility == "APIVERSION" && line.contains("ApiKey EndTxn ")
}

/// True for the lines of `debug=feature` that follow a broker's list of requests.
pub(crate) fn ends_list_of_requests(facility: &str, line: &str) -> bool {
    facility == "APIVERSION" && line.contains("Enabling feature")
}

fn before<'a>(text: &'a str, end: &str) -> &'a str {
    text.split_once(end).map_or(text, |(start, _)| start)
}
