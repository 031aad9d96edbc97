//! Follows `docs/operations/undo.md`, guided by the output of the commands.

use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;

use anyhow::Context;
use quorate_tests::messages;
use quorate_types::Gtid;
use serde_json::Value;

use super::mistake::{Mistake, plain_name};
use crate::case::Case;

pub(super) struct UndoCommands {
    pub(super) binary: String,
    pub(super) dir: PathBuf,
    /// The primary's node, and its read-write port.
    pub(super) address: String,
    pub(super) write_address: String,
}

impl UndoCommands {
    /// Returns a command's JSON, or its last message if it fails.
    async fn run(&self, args: &[&str]) -> anyhow::Result<Result<Value, String>> {
        let mut command = tokio::process::Command::new(&self.binary);
        // The backup host has another time zone than the cluster.
        command.current_dir(&self.dir).env("TZ", "<-05>5");
        let output = command.args(args).arg("--json").output().await;
        let output = output.context("failed to run quorate")?;
        let messages = String::from_utf8_lossy(&output.stderr);
        let error = || messages.lines().last().unwrap_or_default().to_owned();
        Ok(match output.status.success() {
            true => Ok(serde_json::from_slice(&output.stdout)?),
            false => Err(error()),
        })
    }

    async fn require(&self, args: &[&str]) -> anyhow::Result<Value> {
        let result = self.run(args).await?;
        result.map_err(|error| anyhow::anyhow!("{args:?} failed: {error}"))
    }

    pub(super) async fn create_backup(&self) -> anyhow::Result<()> {
        let args = ["backup", "create", "store", "--addr", &self.address];
        self.require(&args).await.map(drop)
    }

    /// Returns the first listed transaction that did more than insert rows. The limit is lower than the number of
    /// transactions of most mistakes.
    pub(super) async fn find_mistake(
        &self,
        table: &str,
        since: &str,
    ) -> anyhow::Result<Option<Gtid>> {
        let args = [
            "binlog",
            "find",
            "--from=store",
            "--limit=6",
            "--table",
            table,
            "--since",
            since,
        ];
        let found = self.require(&args).await?;
        let mut listed = found["transactions"].as_array().into_iter().flatten();
        let first = listed.find(|it| it["inserted"] == 0);
        Ok(first.and_then(|it| it["gtid"].as_str()?.parse().ok()))
    }

    pub(super) async fn restore_before(&self, gtid: Gtid) -> anyhow::Result<()> {
        let out = self.dir.join("before");
        if out.exists() {
            std::fs::remove_dir_all(out)?;
        }
        let args = [
            "restore",
            "--from=store",
            "--out=before",
            "--before",
            &gtid.to_string(),
        ];
        self.require(&args).await.map(drop)
    }

    /// Restores the rows of a case, and then whatever the warnings name. Returns the message of a refusal.
    pub(super) async fn undo(
        &self,
        schema: &str,
        case: &Case,
        mistake: &Mistake,
    ) -> anyhow::Result<Option<String>> {
        let mut options = Vec::from_iter(
            mistake
                .overwritten
                .iter()
                .map(|name| format!("--revert={name}")),
        );
        options.extend(
            mistake
                .condition
                .iter()
                .map(|condition| format!("--where={condition}")),
        );
        let mut steps = VecDeque::from([(plain_name(&case.table.name), options)]);
        let mut seen = BTreeSet::new();
        while let Some((table, mut options)) = steps.pop_front() {
            if !seen.insert((table.clone(), options.clone())) {
                continue;
            }
            match self
                .restore_rows(&format!("{schema}.{table}"), &options)
                .await?
            {
                Ok(report) => {
                    let warnings = report["warnings"].as_array().into_iter().flatten();
                    let warnings: Vec<_> = warnings.filter_map(Value::as_str).collect();
                    steps.extend(
                        revert_current_times(&warnings, &options)
                            .map(|options| (table.clone(), options)),
                    );
                    steps.extend(
                        warnings
                            .iter()
                            .filter_map(|text| restore_children(text, schema, case)),
                    );
                }
                Err(error) if error.contains("--skip-foreign-key-checks") => {
                    options.push("--skip-foreign-key-checks".to_owned());
                    steps.push_front((table, options));
                }
                Err(error) => return Ok(Some(error)),
            }
        }
        Ok(None)
    }

    async fn restore_rows(
        &self,
        table: &str,
        options: &[String],
    ) -> anyhow::Result<Result<Value, String>> {
        let mut args = vec![
            "restore-rows",
            "before",
            "--yes",
            "--run-triggers",
            "--user=tables",
            "--password-file=password",
        ];
        args.extend([
            "--addr",
            &self.address,
            "--write",
            &self.write_address,
            "--table",
            table,
        ]);
        args.extend(options.iter().map(String::as_str));
        self.run(&args).await
    }
}

/// Returns the options that also revert the `ON UPDATE` columns that `warnings` name, if there are any.
fn revert_current_times(warnings: &[&str], options: &[String]) -> Option<Vec<String>> {
    let columns = warnings.iter().filter_map(|warning| {
        let (column, _) = warning.split_once(messages::GETS_CURRENT_TIME)?;
        Some(format!(
            "--revert={}",
            column.strip_prefix("column ")?.trim_end()
        ))
    });
    let extended: Vec<_> = options.iter().cloned().chain(columns).collect();
    (extended.len() > options.len()).then_some(extended)
}

/// Returns the table and the options of the command that a warning about a cascade asks for.
fn restore_children(warning: &str, schema: &str, case: &Case) -> Option<(String, Vec<String>)> {
    let (child, rule) = warning
        .strip_prefix(&format!("{schema}."))?
        .split_once(" has ON DELETE ")?;
    let options = match rule.starts_with("CASCADE") {
        true => Vec::new(),
        false => {
            let child = case.tables().find(|it| plain_name(&it.name) == child)?;
            let references = child.columns.iter().filter(|it| it.name.starts_with("`r"));
            references
                .map(|it| format!("--revert={}", plain_name(&it.name)))
                .collect()
        }
    };
    Some((child.to_owned(), options))
}
