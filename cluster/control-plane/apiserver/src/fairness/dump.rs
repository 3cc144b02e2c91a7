//! `/debug/api_priority_and_fairness/dump_*`: state of levels, queues and requests in Kubernetes' format,
//! comma-separated columns that are aligned.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use api::Status;
use http::StatusCode;
use jiff::Timestamp;

use super::flow::{ActiveRequest, Level};
use super::queues::TrackedRequest;
use super::time::Nanos;
use super::{Fairness, LevelState};
use crate::reply::{self, Reply};
use crate::request::Request;

const LEVEL_COLUMNS: [&str; 10] = [
    "PriorityLevelName",
    "ActiveQueues",
    "IsIdle",
    "IsQuiescing",
    "WaitingRequests",
    "ExecutingRequests",
    "DispatchedRequests",
    "RejectedRequests",
    "TimedoutRequests",
    "CancelledRequests",
];
const QUEUE_COLUMNS: [&str; 9] = [
    "PriorityLevelName",
    "Index",
    "PendingRequests",
    "ExecutingRequests",
    "SeatsInUse",
    "NextDispatchR",
    "InitialSeatsSum",
    "MaxSeatsSum",
    "TotalWorkSum",
];
const REQUEST_COLUMNS: [&str; 10] = [
    "PriorityLevelName",
    "FlowSchemaName",
    "QueueIndex",
    "RequestIndexInQueue",
    "FlowDistingsher",
    "ArriveTime",
    "InitialSeats",
    "FinalSeats",
    "AdditionalLatency",
    "StartTime",
];
const DETAIL_COLUMNS: [&str; 8] =
    ["UserName", "Verb", "APIPath", "Namespace", "Name", "APIVersion", "Resource", "SubResource"];

type Row = Vec<String>;

/// Serves one of the three dumps.
pub(crate) fn dump(fairness: &Fairness, request: &Request) -> Result<Reply, Status> {
    let table = match request.info.path.trim_end_matches('/').rsplit('/').next() {
        Some("dump_priority_levels") => fairness.dump_levels(),
        Some("dump_queues") => fairness.dump_queues(),
        Some("dump_requests") => {
            fairness.dump_requests(!request.query.get("includeRequestDetails").is_empty())
        }
        _ => return Err(Status::no_such_path()),
    };
    Ok(reply::text(StatusCode::OK, format_columns(&table)))
}

fn row<const N: usize>(cells: [&str; N]) -> Row {
    cells.map(str::to_owned).to_vec()
}

impl Fairness {
    fn dump_levels(&self) -> Vec<Row> {
        let mut table = vec![row(LEVEL_COLUMNS)];
        for (name, state) in self.levels.lock().iter() {
            table.push(level_row(name, state));
        }
        table
    }

    fn dump_queues(&self) -> Vec<Row> {
        let mut table = vec![row(QUEUE_COLUMNS)];
        for level in self.all_levels() {
            let set = level.set.lock();
            for queue in set.queues() {
                let initial = |index: &usize| {
                    set.requests().find(|(i, _)| i == index).map_or(0, |(_, p)| p.work.initial_seats)
                };
                table.push(vec![
                    level.name.clone(),
                    queue.number.to_string(),
                    queue.waiting.len().to_string(),
                    queue.executing.to_string(),
                    queue.seats.to_string(),
                    format!("{:.8}ss", queue.next),
                    queue.waiting.iter().map(initial).sum::<u32>().to_string(),
                    queue.waiting_seats.to_string(),
                    format!("{:.8}ss", queue.waiting_work),
                ]);
            }
        }
        table
    }

    fn dump_requests(&self, details: bool) -> Vec<Row> {
        let mut columns = row(REQUEST_COLUMNS);
        if details {
            columns.extend(row(DETAIL_COLUMNS));
        }
        let mut table = vec![columns];
        let when = WallClock { now: self.counts.clock.now(), wall: Timestamp::now() };
        for level in self.all_levels() {
            let set = level.set.lock();
            for (index, request) in set.requests() {
                let queue = request.queue.and_then(|number| set.queues().find(|q| q.number == number));
                let position = queue.and_then(|q| q.waiting.iter().position(|i| *i == index));
                table.push(request_row(&level.name, position, request, &when, details));
            }
        }
        table
    }

    fn all_levels(&self) -> Vec<Arc<Level>> {
        self.levels.lock().values().map(|k| k.level.clone()).collect()
    }
}

fn level_row(name: &str, state: &LevelState) -> Row {
    let set = state.level.set.lock();
    let totals = set.totals();
    let mut cells = vec![name.to_owned(), set.queues().filter(|q| !q.waiting.is_empty()).count().to_string()];
    cells.extend([set.is_idle(), state.quiescing].map(|flag| flag.to_string()));
    cells.extend([set.waiting(), set.executing()].map(|count| count.to_string()));
    let counts = [totals.dispatched, totals.rejected, totals.timed_out, totals.cancelled];
    cells.extend(counts.map(|count| count.to_string()));
    cells
}

/// Converts the queues' monotonic time to wall-clock time.
struct WallClock {
    now: Nanos,
    wall: Timestamp,
}

impl WallClock {
    fn at(&self, then: Nanos) -> String {
        let ago = Duration::from_nanos(self.now.saturating_sub(then));
        // A request is never older than the clock.
        (self.wall - ago).to_string()
    }
}

/// Formats the number of a queue or of a position in it; -1 if there is none.
fn number(index: Option<impl ToString>) -> String {
    index.map_or_else(|| "-1".to_owned(), |index| index.to_string())
}

fn request_row(
    level: &str,
    position: Option<usize>,
    request: &TrackedRequest<ActiveRequest>,
    when: &WallClock,
    details: bool,
) -> Row {
    let ActiveRequest { flow, info, user, .. } = &request.data;
    let distinguisher = match flow.method {
        None => "",
        Some(super::objects::Distinguisher::ByUser) => user,
        Some(super::objects::Distinguisher::ByNamespace) => &info.namespace,
    };
    let mut cells = vec![
        level.to_owned(),
        flow.name.clone(),
        number(request.queue),
        number(position),
        distinguisher.to_owned(),
        when.at(request.arrived),
        request.work.initial_seats.to_string(),
        request.work.final_seats.to_string(),
        format!("{}ms", request.work.linger.as_secs_f64() * 1e3),
        request.started.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), |at| when.at(at)),
    ];
    if details {
        let version = match info.group.as_str() {
            "" => info.version.clone(),
            group => format!("{group}/{}", info.version),
        };
        cells.extend(row([
            user,
            info.verb,
            &info.path,
            &info.namespace,
            &info.name,
            &version,
            &info.resource,
            &info.subresource,
        ]));
    }
    cells
}

/// Formats cells with commas, each column as wide as its widest cell and at least eight characters.
fn format_columns(table: &[Row]) -> String {
    let columns = table.iter().map(Vec::len).max().unwrap_or_default();
    let width = |column: usize| {
        let longest = table.iter().filter_map(|r| r.get(column)).map(|cell| cell.chars().count() + 2).max();
        longest.unwrap_or_default().max(8)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut text = String::new();
    for row in table {
        for (i, cell) in row.iter().enumerate() {
            match i + 1 == row.len() {
                true => text.push_str(cell),
                // Writing to a String cannot fail.
                false => _ = write!(text, "{:<width$}", format!("{cell},"), width = widths[i]),
            }
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let table = [row(["Name", "Idle"]), row(["workload-low", "true"])];
        assert_eq!(format_columns(&table), "Name,         Idle\nworkload-low, true\n");
    }
}
