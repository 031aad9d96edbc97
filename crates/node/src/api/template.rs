//! Sends the configuration that this node runs with, from which `quorate add-node` derives a new node's.

use quorate_types::NodeId;
use quorate_wire::v1::{TemplateReply, TemplateRequest};
use tonic::Status;

use crate::api::forward::{client_of, reply_from};
use crate::core::context::NodeContext;
use crate::rpc::unavailable;

pub(super) async fn handle(
    context: &NodeContext,
    request: TemplateRequest,
) -> Result<TemplateReply, Status> {
    let node = NodeId(request.node);
    if node != context.node() {
        return reply_from(node, client_of(context, node)?.template(request).await);
    }
    // The file can have the credentials of hooks, and without TLS any local user could ask for it.
    let source = context
        .config
        .source
        .as_ref()
        .filter(|_| context.tls.is_some());
    let source = source.ok_or_else(|| {
        Status::failed_precondition(
            "this node was not set up by `quorate init`; use `quorate members add`",
        )
    })?;
    let pem = match &context.config.applications.cert {
        Some(file) => tokio::fs::read_to_string(file).await.map_err(unavailable)?,
        None => String::new(),
    };
    Ok(TemplateReply {
        config: source.text().to_owned(),
        application_certificate: first_certificate(&pem).unwrap_or_default().to_owned(),
    })
}

/// Extracts the certificate from a file that may also contain its key.
fn first_certificate(pem: &str) -> Option<&str> {
    const END: &str = "-----END CERTIFICATE-----";
    let rest = &pem[pem.find("-----BEGIN CERTIFICATE-----")?..];
    Some(&rest[..rest.find(END)? + END.len()])
}

#[cfg(test)]
mod tests {
    #[test]
    fn key_in_the_certificate_file_is_not_sent() {
        let certificate = "-----BEGIN CERTIFICATE-----\nAA\n-----END CERTIFICATE-----";
        assert_eq!(
            super::first_certificate(&format!("key\n{certificate}\nkey")),
            Some(certificate)
        );
    }
}
