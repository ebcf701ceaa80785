//! The steps that the Helm chart runs, because its image has no shell.

use compat::cobra::Command;

use super::{switch, text};
use crate::{Run, chart};

pub(crate) const CHART: Command<Run> = Command {
    hidden: true,
    is_unabbreviated: true,
    long: "Steps of the Helm chart. They are not an interface for other programs.",
    commands: &[
        Command {
            run: Some(chart::CHECK_EXPIRY),
            ..Command::new("check-expiry <file>...", "Fails if one of these certificates expires soon")
        },
        Command {
            flags: &[
                text("claim-name", "first part of the names of the members' claims"),
                switch("ephemeral", "the members have no volumes"),
                switch("force", "skip the checks that safety.force overrides"),
                text("keys", "NAME=DIGEST of each Secret with a key that a rollback brings"),
                switch("no-login", "root has neither a password nor a certificate after the change"),
                text("peers", "the source of the peers' certificate after the change"),
                text("running-peers", "ignored; the chart of 0.4.0 passes it, and may run this image"),
                text("former", "mount of the ConfigMap that a subchart of 0.2.0 would have"),
                text("initial-cluster", "the members after the change"),
                switch("replaces-ca", "the tool that renders the chart cannot read the existing CAs"),
                switch("rollback", "the change is a rollback, which needs other advice"),
                text("running-cluster", "the pods before the change, which the ConfigMap can lack"),
                text("running", "mount of the chart's ConfigMap, which the change has not reached"),
                text("service", "URL of the client Service, which another chart may own"),
                text("template", "hash of the new pod template; empty means that no restart is checked"),
            ],
            run: Some(chart::PREPARE_UPGRADE),
            ..Command::new(
                "prepare-upgrade",
                "Removes the members whose pods go away, and checks that the others can restart",
            )
        },
        Command {
            flags: &[
                text("data-dir", "the member's data directory"),
                text("own-endpoint", "the member's client URL, which is not asked"),
            ],
            run: Some(chart::PREPARE_VOLUME),
            ..Command::new(
                "prepare-volume",
                "Renames the data directory of a member that its cluster has removed",
            )
        },
        Command {
            flags: &[
                text("account", "mount of the service account's token, CA and namespace"),
                text("name", "name of the ConfigMap that records the founding"),
                text("record", "mount of that ConfigMap, which is empty while it is absent"),
            ],
            run: Some(chart::RECORD_FOUNDING),
            ..Command::new(
                "record-founding <url>",
                "Keeps running, and creates the record whenever it is absent and this member is ready",
            )
        },
    ],
    ..Command::new("chart <subcommand>", "Runs steps of the Helm chart")
};
