//! Parameters of service calls. The HTTP API reads them from the query string.

use std::num::NonZeroUsize;

use gossip_core::container;
use gossip_core::moment::WallTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use starling_core::effect::Ack;
use starling_core::view::{Freshness, Listing};

#[derive(Debug, Default, Deserialize, JsonSchema)]
pub struct ListQuery {
    /// Only tasks on the node with this name or id.
    pub node: Option<String>,
    /// Only jobs whose `NAMESPACE/NAME` contains this, in any case.
    #[serde(default)]
    pub search: String,
    #[serde(default)]
    pub all: bool,
    pub job: Option<String>,
    /// Labels, a line each: `NAME`, or `NAME=VALUE`. All must be there.
    #[serde(default)]
    pub labels: String,
}

/// What every change of a job takes.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct AckQuery {
    /// On whose disks it must be before it is answered.
    #[serde(default)]
    #[schemars(with = "String", extend("enum" = ["local", "replicated", "majority"]))]
    pub ack: Ack,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct WaitQuery {
    pub timeout_s: Option<u64>,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct StopQuery {
    /// Answer only after the tasks have ended. Unless this is `false`, the request is stored and
    /// fails with `may_still_run` if a task is on an unreachable node.
    pub wait: Option<bool>,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct RemoveQuery {
    /// How long to wait until no member has a task of it any more. Unless this is 0, the request is
    /// stored and fails with `may_still_run` if a task is on an unreachable node.
    pub wait_s: Option<u64>,
    /// Also delete its anonymous volumes.
    #[serde(default)]
    pub volumes: bool,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct LogQuery {
    #[serde(default)]
    pub follow: bool,
    pub tail: Option<usize>,
    #[serde(default)]
    pub label: String,
    #[serde(default)]
    pub attached: bool,
    /// Only output from this time on, in Unix milliseconds.
    pub since: Option<u64>,
    /// Only output before this time.
    pub until: Option<u64>,
    /// Only the output of each task's start before the current one.
    #[serde(default)]
    pub previous: bool,
    /// Only the output of the last start. Members use this.
    #[serde(default)]
    pub last: bool,
    /// Only the output of this one job, without the earlier runs of a Compose service.
    #[serde(default)]
    pub exact: bool,
    /// With `tail`, also the last lines of a Compose service's three runs before this one.
    #[serde(default)]
    pub earlier: bool,
    /// Only the lines that contain this text, in any case.
    pub search: Option<String>,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub struct CheckQuery {
    /// Only report what would happen, or refuse what would be refused.
    #[serde(default)]
    pub check: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct RollbackQuery {
    /// A version from the job's history. The default is the previous one.
    pub to: Option<u64>,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct FollowQuery {
    /// Tell of tasks that start, too.
    #[serde(default)]
    pub starting: bool,
}

/// The query of `GET /v1/nodes` and `/v1/operators`.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub struct NodesQuery {
    /// Those too that are no members any more.
    #[serde(default)]
    pub all: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct EventQuery {
    #[serde(default)]
    pub follow: bool,
    pub since: Option<u64>,
}

/// What a signal is sent to, and which.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct SignalQuery {
    /// By number.
    pub signal: Option<i32>,
    /// Whether to its first process alone.
    #[serde(default)]
    pub main: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct Named {
    pub name: String,
}

/// What to remove.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct RemoveImageQuery {
    pub name: String,
    #[serde(default)]
    pub force: bool,
    /// On every node instead of this one.
    #[serde(default)]
    pub all_nodes: bool,
    /// On every node, whatever image the name stands for there.
    #[serde(default)]
    pub all_versions: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct TagQuery {
    pub name: String,
    pub to: String,
}

/// What to prune.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct Prune {
    /// Named ones too.
    #[serde(default)]
    pub all: bool,
    /// On every node instead of this one.
    #[serde(default)]
    pub all_nodes: bool,
    /// Only those that no task ran from for so many seconds.
    pub unused_s: Option<u64>,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct PullQuery {
    pub name: String,
    pub platform: Option<String>,
}

/// Which image a job wants, and when it is to be pulled.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct EnsureQuery {
    pub name: String,
    #[serde(default)]
    #[schemars(with = "String")]
    pub pull: container::Pull,
    pub platform: Option<String>,
}

/// Which images.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct VerifyQuery {
    /// All of this node, if none is named.
    pub name: Option<String>,
}

impl SignalQuery {
    pub fn query(&self) -> String {
        let signal = self.signal.map_or(String::new(), |signal| format!("&signal={signal}"));
        format!("?main={}{signal}", self.main)
    }
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub struct ApplyQuery {
    /// Only report which jobs would be submitted or updated.
    #[serde(default)]
    pub check: bool,
}

/// Selects a part of a list.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub struct PageQuery {
    /// The maximum number of items. The default is all.
    pub limit: Option<NonZeroUsize>,
    /// The number of items to skip.
    #[serde(default)]
    pub offset: usize,
}

/// A part of a list. Pages are not a snapshot: the list can change between requests.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Page<T> {
    pub items: Vec<T>,
    #[schemars(with = "u64")]
    pub as_of: WallTime,
    #[schemars(with = "Map<String, Value>")]
    pub view: Freshness,
    /// The `offset` of the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_offset: Option<usize>,
}

impl PageQuery {
    /// How many items from the start of the list decide this page.
    pub fn items_needed(self) -> usize {
        self.limit
            .map_or(usize::MAX, |limit| self.offset.saturating_add(limit.get()).saturating_add(1))
    }
    pub fn select<T>(self, Listing { items, as_of, view }: Listing<T>) -> Page<T> {
        let limit = self.limit.map_or(usize::MAX, NonZeroUsize::get);
        let next_offset = self.offset.checked_add(limit).filter(|next| *next < items.len());
        Page {
            items: items.into_iter().skip(self.offset).take(limit).collect(),
            as_of,
            view,
            next_offset,
        }
    }
}
