//! The wire format of the steps of an online schema change.

use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_types::SchemaChangeSpec;
use quorate_wire::v1::alter_reply::Answer;
use quorate_wire::v1::alter_request::Step;
use quorate_wire::v1::{AlterReply, AlterRequest};

use crate::{OnlineAlterStep, OnlineAlterStepResult};

impl OnlineAlterStep {
    #[must_use]
    pub fn to_request(self, ticket: &str, alteration: &SchemaChangeSpec) -> AlterRequest {
        let step = match self {
            Self::CheckSize => Step::Look,
            Self::DryRun => Step::Try,
            Self::Start => Step::Start,
            Self::Wait => Step::Wait,
            Self::Stop => Step::Stop,
        };
        AlterRequest {
            step: step.into(),
            ticket: ticket.to_owned(),
            schema: alteration.schema.clone(),
            table: alteration.table.clone(),
            change: alteration.change.clone(),
            settings: alteration.settings.clone().into_iter().collect(),
            locked_tables: Vec::new(),
        }
    }
}

impl OnlineAlterStepResult {
    /// Encodes a result for a standalone proxy. The node has already applied `applications.alter_table` to it.
    #[must_use]
    pub fn into_proxy_reply(self) -> AlterReply {
        let mut reply = AlterReply::default();
        let answer = match self {
            Self::PassThrough(reason) => {
                reply.message = reason;
                Answer::Plain
            }
            Self::NextStep => Answer::NextStep,
            Self::Quick(estimate) => {
                reply.plain_estimate_ms = estimate.as_millis().try_into().ok();
                Answer::NextStep
            }
            Self::RetryLater => Answer::Later,
            Self::Running(ticket) => {
                reply.ticket = ticket;
                Answer::Runs
            }
            Self::Completed => Answer::Changed,
            Self::Failed(error) => {
                (reply.code, reply.state, reply.message) =
                    (error.code.into(), error.state, error.message);
                Answer::Failed
            }
            Self::UnknownTicket => Answer::Unknown,
        };
        reply.set_answer(answer);
        reply
    }

    /// Decodes the result of [`Self::into_proxy_reply`].
    #[must_use]
    pub fn from_proxy_reply(reply: AlterReply) -> Option<Self> {
        Some(match reply.answer() {
            Answer::Plain => Self::PassThrough(reply.message),
            Answer::NextStep => {
                let estimate = reply.plain_estimate_ms.map(Duration::from_millis);
                estimate.map_or(Self::NextStep, Self::Quick)
            }
            Answer::Later => Self::RetryLater,
            Answer::Runs => Self::Running(reply.ticket),
            Answer::Changed => Self::Completed,
            Answer::Failed => {
                let code = reply.code.try_into().ok()?;
                Self::Failed(ServerError::new(code, &reply.state, reply.message))
            }
            Answer::Unknown => Self::UnknownTicket,
            Answer::Unsuitable | Answer::Unspecified => return None,
        })
    }
}
