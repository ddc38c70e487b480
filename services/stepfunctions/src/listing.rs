//! `ListExecutions`, which merges the running, the closed and the archived executions, newest first.

use std::collections::BTreeMap;

use hearth_kit::{Context, Error, StoredDocument, page, timestamp};

use crate::documents::Machine;
use crate::execution::{ListEntry, Summary};
use crate::language::run::Status;
use crate::map_run::MapRun;
use crate::model::{ExecutionListItem, ListExecutionsInput, ListExecutionsOutput, codes};
use crate::names::{self, Qualifier};
use crate::{after, archive, limit};

/// The number of archive segments after which a page may end early.
const SEGMENTS_READ: usize = 32;

/// One page of a list under construction. Positions are those of [`Summary::position`].
struct Listing<'a> {
    request: &'a ListExecutionsInput,
    qualifier: Qualifier<'a>,
    after: Option<String>,
    limit: usize,
    found: BTreeMap<String, (String, Summary)>,
    /// The position up to which all sources were read, if one was not read to its end.
    frontier: Option<String>,
}

impl Listing<'_> {
    fn wants(&self, status: Status) -> bool {
        self.request
            .status_filter
            .as_deref()
            .is_none_or(|wanted| wanted == status.name())
    }

    fn is_match(&self, summary: &Summary) -> bool {
        let is_selected = match self.qualifier {
            Qualifier::Version(number) => summary.version == Some(number),
            Qualifier::Alias(alias) => summary.alias.as_deref() == Some(alias),
            Qualifier::None | Qualifier::Label(_) => true,
        };
        let is_redrive_match = self
            .request
            .redrive_filter
            .as_deref()
            .is_none_or(|filter| (filter == "REDRIVEN") == summary.redrive.is_some());
        let map_run = summary.slot.as_ref().map(|slot| &slot.map_run_arn);
        is_selected
            && is_redrive_match
            && self.wants(summary.status)
            && map_run == self.request.map_run_arn.as_ref()
    }

    /// Adds an execution. One that moves while the list is read may be seen twice.
    fn push(&mut self, key: &str, summary: Summary) {
        let position = Summary::position(summary.start_ms, key);
        if self.after.as_ref().is_none_or(|after| position > *after) {
            self.found.insert(position, (key.to_owned(), summary));
        }
        if self.found.len() > self.limit {
            self.found.pop_last();
            self.end_at(self.found.keys().next_back().cloned());
        }
    }

    fn end_at(&mut self, position: Option<String>) {
        self.frontier = self.frontier.take().into_iter().chain(position).min();
    }

    async fn add_live<const IS_OPEN: bool>(
        &mut self,
        cx: &Context,
        prefix: &str,
    ) -> Result<(), Error> {
        let after = self.after.as_ref().map(|after| format!("{prefix}{after}"));
        let take = |entry: StoredDocument<ListEntry<IS_OPEN>>| {
            self.is_match(&entry.value.0).then_some(entry)
        };
        let (entries, next) = cx.list(prefix, after, self.limit, take).await?;
        for entry in entries {
            self.push(entry.value.0.key_in(&entry.name), entry.value.0.clone());
        }
        let last = next.as_deref().and_then(page::after);
        self.end_at(last.map(|name| name[prefix.len()..].to_owned()));
        Ok(())
    }

    async fn add_archived(
        &mut self,
        cx: &Context,
        machine: &StoredDocument<Machine>,
        since_ms: u64,
    ) -> Result<(), Error> {
        let segments = archive::segments(cx, machine).await?;
        let mut segments: Vec<_> = segments.iter().map(|(segment, _)| &segment.value).collect();
        segments.retain(|segment| {
            let is_passed = self.after.as_ref().is_some_and(|after| {
                Summary::position(segment.starts_ms.0.saturating_sub(1), "") <= *after
            });
            !is_passed
                && segment.starts_ms.1 >= since_ms
                && segment.statuses.iter().any(|status| self.wants(*status))
        });
        segments.sort_by_key(|segment| std::cmp::Reverse(segment.starts_ms.1));
        for (count, segment) in segments.into_iter().enumerate() {
            let before = Summary::position(segment.starts_ms.1, "");
            if count >= SEGMENTS_READ && self.after.as_ref().is_none_or(|after| before > *after) {
                self.end_at(Some(before.clone()));
            }
            if self
                .frontier
                .as_ref()
                .is_some_and(|frontier| *frontier <= before)
            {
                break;
            }
            for (key, summary) in segment
                .summaries
                .load::<BTreeMap<String, Summary>>(cx)
                .await?
            {
                if self.is_match(&summary) && !segment.superseded.contains(&key) {
                    self.push(&key, summary);
                }
            }
        }
        Ok(())
    }
}

pub(crate) async fn list(
    cx: &Context,
    input: ListExecutionsInput,
) -> Result<ListExecutionsOutput, Error> {
    let (name, qualifier, since_ms) = match (&input.state_machine_arn, &input.map_run_arn) {
        (Some(arn), None) => {
            names::machine(cx, arn).map(|(name, qualifier)| (name, qualifier, 0))?
        }
        (None, Some(arn)) => (
            names::machine_of(names::id_of(arn)),
            Qualifier::None,
            MapRun::find(cx, arn).await?.value.start_ms,
        ),
        _ => {
            return Err(Error::validation(
                "Either stateMachineArn or mapRunArn must be specified, but not both.",
            ));
        }
    };
    let after = after(input.next_token.as_deref())?;
    if Machine::find(cx, name).await?.value.is_express {
        return Err(Error::new(
            codes::STATE_MACHINE_TYPE_NOT_SUPPORTED,
            "This operation is not supported by this type of state machine",
        ));
    }
    let mut listing = Listing {
        request: &input,
        qualifier,
        after,
        limit: limit(input.max_results),
        found: BTreeMap::new(),
        frontier: None,
    };
    // The sources are read in the order in which an execution moves through them, so none is missed.
    let prefix = Summary::list_prefix(name, input.map_run_arn.as_deref());
    if listing.wants(Status::Running) {
        listing.add_live::<true>(cx, &prefix).await?;
    }
    if input.status_filter.as_deref() != Some(Status::Running.name()) {
        listing.add_live::<false>(cx, &prefix).await?;
        // The clocks of gateways differ a little.
        listing
            .add_archived(
                cx,
                &Machine::find(cx, name).await?,
                since_ms.saturating_sub(60_000),
            )
            .await?;
    }
    let Listing {
        found, frontier, ..
    } = listing;
    let complete = found.into_iter().take_while(|(position, _)| {
        frontier
            .as_ref()
            .is_none_or(|frontier| position <= frontier)
    });
    let items = complete
        .map(|(_, (key, summary))| item(cx, &key, summary))
        .collect();
    Ok(ListExecutionsOutput {
        executions: Some(items),
        next_token: frontier.as_deref().map(page::token),
    })
}

fn item(cx: &Context, key: &str, summary: Summary) -> ExecutionListItem {
    let (machine, name) = key.split_once(':').unwrap_or_default();
    let machine_arn = names::machine_arn(cx, machine);
    ExecutionListItem {
        execution_arn: Some(names::execution_arn(cx, key)),
        name: Some(name.to_owned()),
        status: Some(summary.status.name().to_owned()),
        start_date: Some(timestamp(summary.start_ms)),
        stop_date: summary.stop_ms.map(timestamp),
        item_count: summary.slot.as_ref().map(|slot| slot.items.cast_signed()),
        map_run_arn: summary.slot.map(|slot| slot.map_run_arn),
        state_machine_version_arn: summary
            .version
            .map(|number| format!("{machine_arn}:{number}")),
        state_machine_alias_arn: summary.alias.map(|alias| format!("{machine_arn}:{alias}")),
        redrive_count: Some(summary.redrive.map_or(0, |(count, _)| count.cast_signed())),
        redrive_date: summary.redrive.map(|(_, at_ms)| timestamp(at_ms)),
        state_machine_arn: Some(machine_arn),
    }
}
