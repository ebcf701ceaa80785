//! `undo`: shows a plan, and writes it after a confirmation.
//!
//! Two revisions define a plan: the point to which the keys return, and the revision at which the plan saw them. So the
//! same command line always means the same writes, and a repeat continues an interrupted undo.

use std::collections::{BTreeMap, HashMap};
use std::io::IsTerminal as _;

use ::backup::{Moment, format_millis};
use etcdutl::{Ticker, printable, shell_word};
use serde::Serialize;
use serde_json::json;

use super::plan::{self, Action, Proposal, Requests, Step};
use super::selection::{Point, Selection};
use super::values::{Decoded, Values, for_terminal, indented};
use super::writer::{Outcome, Writer};
use super::{Invocation, objects, wait};
use crate::exit::{ERROR, Exit};
use crate::input::Lines;
use crate::print;

/// Of the keys that stay as they are. A namespace has many Events, which would bury the writes.
const LISTED_SKIPS: usize = 10;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    to_revision: i64,
    to_time: Option<String>,
    plan_revision: i64,
    steps: Vec<Shown>,
    warnings: Vec<String>,
    /// It writes the plan, or continues it.
    command: String,
}

#[derive(Serialize)]
struct Shown {
    action: &'static str,
    key: String,
    diff: Vec<String>,
    #[serde(skip)]
    is_write: bool,
}

struct Plan {
    /// In the order of writing.
    steps: Vec<Step>,
    order: objects::Order,
    report: Report,
}

pub(super) fn undo(invocation: &Invocation) -> Result<(), Exit> {
    let Invocation {
        context,
        selection,
        source,
        is_json,
    } = invocation;
    let is_confirmed = context.flags.flag("yes");
    let Plan { steps, order, report } = plan(invocation)?;
    let writes = Vec::from_iter(steps.iter().filter_map(Step::write));
    let say = |text: String| {
        if !is_json {
            print::out(text.as_bytes())
        }
    };
    say(report.text(!is_confirmed));
    let asks = !is_confirmed && !is_json && std::io::stdin().is_terminal();
    let mut json = json!(report);
    let mut result = Ok(());
    if let (Some(problem), false) = (order.exposed_claim, context.flags.flag("controllers-stopped")) {
        result = Err(Exit::new(ERROR, problem));
    } else if writes.is_empty() {
        say("There is nothing to write.\n".to_owned());
    } else if is_confirmed || asks && confirm(writes.len())? {
        if !is_confirmed {
            say(format!("If this is interrupted, continue with:\n  {}\n", report.command));
            // The answer may have taken long.
            let latest = source.state(selection, 0)?;
            objects::check_namespaces(
                selection,
                &Vec::from_iter(steps.iter().filter_map(|it| it.then.clone())),
                &latest,
                objects::WAIT,
            )?;
        }
        let mut writer = Writer::new(source.client.clone(), *is_json);
        (writer.overwrites, writer.waiting) = (true, order.waiting);
        let is_ordered = selection.namespace().is_some();
        result = wait(writer.run(writes.len(), |at| Ok(writes[at].clone()), is_ordered));
        let reverse = reverse(invocation, &steps, &report);
        // An earlier run may have written those, or another client.
        let scope = if writer.count(Outcome::Equal) > 0 {
            ", also for the keys that were already equal"
        } else {
            ""
        };
        say(format!(
            "{}\nTo take this back{scope}:\n  {reverse}\n",
            writer.summary(writes.len())
        ));
        json["reverseCommand"] = reverse.into();
        json["results"] = writer.results();
        let skipped = writer.count(Outcome::Changed) + writer.count(Outcome::LeaseExpired);
        let problem = writer
            .refusal
            .or((skipped > 0).then(|| format!("{skipped} of the keys did not return")));
        result = result.and(problem.map_or(Ok(()), |problem| Err(Exit::new(ERROR, problem))));
    } else {
        say(format!("Nothing was written. To write this plan:\n  {}\n", report.command));
    }
    if *is_json {
        print::out(format!("{json}\n").as_bytes());
    }
    result
}

/// The command that plans the way back. It leaves alone what others have written.
fn reverse(invocation: &Invocation, steps: &[Step], report: &Report) -> String {
    let flags = [(Action::Create, " --delete-later"), (Action::Delete, " --recreate-leased")];
    let needed = flags
        .into_iter()
        .filter(|(action, _)| steps.iter().any(|step| step.action == *action));
    let flags = String::from_iter(needed.map(|(_, flag)| flag));
    command(
        invocation,
        &format!("--from={} --to={}{flags}", report.to_revision, report.plan_revision),
    )
}

const ORPHANS: &str = "the kept objects would stay without their namespace. To delete them with it, use kubectl delete \
    namespace instead";

fn confirm(count: usize) -> Result<bool, Exit> {
    print::out(format!("Write {count} of the keys? [y/N] ").as_bytes());
    let answer = Lines::default().next().map_err(|error| Exit::new(ERROR, error.to_string()))?;
    Ok(matches!(
        &answer.unwrap_or_default().trim_ascii().to_ascii_lowercase()[..],
        b"y" | b"yes"
    ))
}

/// The point, and the revision of the plan.
fn revisions(
    Invocation {
        context,
        selection,
        source,
        ..
    }: &Invocation,
) -> Result<(Proposal, i64), Exit> {
    let flags = &context.flags;
    let point = Point::read(flags, "to")?;
    let seen = match flags.int("plan-revision") {
        0 if flags.flag("yes") => {
            return Err(Exit::arguments("--yes needs the --plan-revision that a plan has printed"));
        }
        0 => source.head,
        _ if matches!(point, Some(Point::Time(_))) && Moment::read_millis(flags.text("to")).is_none() => {
            return Err(Exit::arguments(
                "a duration means another plan each time: give the --to that the plan has printed",
            ));
        }
        seen if (1..=source.head).contains(&seen) => seen,
        seen => {
            return Err(Exit::arguments(format!(
                "--plan-revision={seen}: the cluster is at revision {}",
                source.head
            )));
        }
    };
    let Some(point) = point else {
        return Ok((plan::propose(source, selection, seen)?, seen));
    };
    match source.revision_at(point)? {
        to if to > seen => Err(Exit::arguments(format!(
            "--to is revision {to}, but the plan is for revision {seen}"
        ))),
        revision => Ok((
            Proposal {
                revision,
                doubts: Vec::new(),
            },
            seen,
        )),
    }
}

fn plan(invocation: &Invocation) -> Result<Plan, Exit> {
    let Invocation {
        context,
        selection,
        source,
        ..
    } = invocation;
    let flags = &context.flags;
    let _ticker = Ticker::new("planning");
    let (Proposal { revision: to, doubts }, seen) = revisions(invocation)?;
    let (then, now, latest) = (
        source.state(selection, to)?,
        source.state(selection, seen)?,
        source.state(selection, 0)?,
    );
    let requests = Requests {
        deletes_later: flags.flag("delete-later"),
        recreates_leased: flags.flag("recreate-leased"),
    };
    let mut steps = plan::steps(selection, [&then, &now], requests)?;
    let from = Point::read(flags, "from")?.map(|point| source.revision_at(point)).transpose()?;
    if let Some(from) = from {
        plan::keep_changed(&mut steps, &source.state(selection, from)?)?;
    }
    let checksum = plan::checksum(&steps);
    if flags.given("plan-checksum") && flags.text("plan-checksum") != checksum {
        let text = "these writes are not those of the plan, so nothing was written. Check that the endpoints are the same, \
                    or make a new plan";
        return Err(Exit::new(ERROR, text));
    }

    let is_put = |step: &&Step| matches!(step.action, Action::Create | Action::Overwrite);
    let mut puts = Vec::from_iter(steps.iter().filter(is_put).filter_map(|step| step.then.clone()));
    let order = objects::order(&mut puts, selection.namespace().as_ref(), |kv| Ok(kv.clone()))?;
    let places: HashMap<_, _> = puts.iter().map(|kv| &kv.key).zip(0..).collect();
    steps.sort_by_key(|step| places.get(&step.key).copied().unwrap_or(usize::MAX));
    objects::check_namespaces(selection, &puts, &latest, objects::WAIT)?;
    objects::check_namespaces(selection, &puts, &then, &format!(" at revision {to}: choose an earlier point"))?;
    if !flags.flag("allow-unused-encryption-key") {
        let encrypted = puts
            .iter()
            .filter_map(|kv| Some((kv.key.clone(), kubernetes::encryption_key(&kv.value)?.to_vec())));
        objects::check_encryption_keys(selection, encrypted.collect(), &latest)?;
    }
    let has = |action| steps.iter().any(|step| step.action == action);
    let are_stopped = flags.flag("controllers-stopped");
    let mut warnings = objects::lost_volumes(selection, &puts, &latest)?;
    warnings.extend(steps.iter().filter(is_put).filter_map(caveat));
    let is_creation = |step: &&Step| step.action == Action::Create;
    let created = Vec::from_iter(steps.iter().filter(is_creation).filter_map(|step| step.then.as_ref()));
    warnings.extend(objects::foreign_owner(&created));
    warnings.extend(objects::taken_addresses(&created, &latest)?);
    let is_namespace = |step: &Step| selection.namespace().is_some_and(|it| it.is_object(&step.key));
    if steps.iter().any(|step| step.action == Action::Delete && is_namespace(step)) && has(Action::KeepChanged) {
        warnings.push(ORPHANS.to_owned());
    }
    warnings.extend(doubts);
    if selection.namespace().is_some() && has(Action::Create) && !are_stopped && order.exposed_claim.is_none() {
        warnings.push(objects::OPERATORS.to_owned());
    }

    let values = Values {
        shows_secrets: flags.flag("show-secrets"),
    };
    // The whole text of many objects would bury the changes.
    let shows_diff = |step: &Step| step.action == Action::Overwrite || steps.len() == 1;
    let show = |step: &Step| Shown {
        action: step.action.label(),
        key: printable(&step.key),
        is_write: step.write().is_some(),
        diff: if shows_diff(step) {
            let [now, then] = [&step.now, &step.then].map(|kv| kv.as_ref().map(Decoded::new));
            for_terminal(&values.diff(now.as_ref(), then.as_ref()))
        } else {
            Vec::new()
        },
    };
    let switches = [
        "allow-unused-encryption-key",
        "controllers-stopped",
        "delete-later",
        "recreate-leased",
    ];
    let mut switches =
        String::from_iter(switches.iter().filter(|name| flags.flag(name)).map(|name| format!(" --{name}")));
    switches.extend(from.map(|from| format!(" --from={from}")));
    let report = Report {
        to_revision: to,
        to_time: source.time_of(to).map(format_millis),
        plan_revision: seen,
        steps: steps.iter().map(show).collect(),
        warnings,
        command: command(
            invocation,
            &format!("--to={to} --plan-revision={seen} --plan-checksum={checksum}{switches} --yes"),
        ),
    };
    Ok(Plan { steps, order, report })
}

/// Why a key may not stay after this write.
fn caveat(step: &Step) -> Option<String> {
    let (then, key) = (step.then.as_ref()?, printable(&step.key));
    if objects::is_being_deleted(then) {
        return Some(format!(
            "{key} was already being deleted, so it will not stay; etcdctl history shows since when"
        ));
    }
    match (then.lease, step.now.as_ref()?.lease) {
        (0, 0) => None,
        (0, _) => Some(format!(
            "{key} keeps its present lease, and expires with it. To prevent that, put it again"
        )),
        (_, 0) => Some(format!("{key} gets its lease back, and keeps it also if you take this undo back")),
        _ => None,
    }
}

/// An undo of the same keys in the same cluster. It holds no password.
fn command(Invocation { context, selection, .. }: &Invocation, options: &str) -> String {
    let flags = &context.flags;
    let mut words = vec!["etcdctl undo".to_owned()];
    let mut repeat = |names: &[&str], value: &dyn Fn(&str) -> String| {
        let given = names.iter().filter(|name| flags.given(name));
        words.extend(given.map(|name| format!("--{name}={}", word(value(name).as_bytes()))));
    };
    repeat(&["endpoints", "identity"], &|name| flags.list(name).join(","));
    repeat(&["user"], &|name| flags.text(name).split(':').next().unwrap_or_default().to_owned());
    repeat(&["insecure-discovery", "insecure-skip-tls-verify", "insecure-transport"], &|name| {
        flags.flag(name).to_string()
    });
    let texts = [
        "cacert",
        "cert",
        "key",
        "discovery-srv",
        "discovery-srv-name",
        "backup",
        "kubernetes-namespace",
    ];
    repeat(&texts, &|name| flags.text(name).to_owned());
    words.extend(matches!(selection, Selection::Prefix(_)).then(|| "--prefix".to_owned()));
    words.push(options.to_owned());
    if let Some(key) = context.bytes(0) {
        words.extend(key.starts_with(b"-").then(|| "--".to_owned()));
        words.push(word(&key));
    }
    words.join(" ")
}

fn word(text: &[u8]) -> String {
    let shown = printable(text);
    if shown.as_bytes() == text {
        return shell_word(shown);
    }
    format!("$'{}'", text.escape_ascii())
}

impl Report {
    fn text(&self, has_steps: bool) -> String {
        let time = self.to_time.as_ref().map_or(String::new(), |time| format!(" ({time})"));
        let mut text = format!(
            "Plan at revision {}: return to revision {}{time}.\n",
            self.plan_revision, self.to_revision
        );
        if has_steps {
            let mut counts = BTreeMap::new();
            for Shown {
                action,
                key,
                diff,
                is_write,
            } in &self.steps
            {
                let count: &mut usize = counts.entry(*action).or_default();
                *count += usize::from(!is_write);
                if *count <= LISTED_SKIPS {
                    text.extend([action, " ", key, "\n", &indented(diff)]);
                }
            }
            for (action, count) in counts.into_iter().filter(|(_, count)| *count > LISTED_SKIPS) {
                text += &format!("{action} {} more keys, which -w json lists\n", count - LISTED_SKIPS);
            }
        }
        text.extend(self.warnings.iter().flat_map(|warning| ["Warning: ", warning, ".\n"]));
        text
    }
}
