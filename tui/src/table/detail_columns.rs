//! The columns of alerts, clients, slow commands and data files.

use caskade_api::StoreFile;
use caskade_api::sorting::IndexSort;

use super::columns::{filling, number, text};
use super::{Column, Row};
use crate::details::{Alert, ClientRow, SlowRow};
use crate::model::Model;
use crate::table_state::TableName;
use crate::units::{self, short};

#[rustfmt::skip]
const ALERTS: &[Column<Alert>] = &[
    text("SEVERITY", 9, 0, |alert| alert.severity.clone()),
    text("CHECK", 21, 1, |alert| alert.check.clone()),
    filling("CAUSE", 60, |alert| alert.cause.clone()),
];

impl Row for Alert {
    const TABLE: TableName = TableName::Alerts;

    fn columns() -> &'static [Column<Self>] {
        ALERTS
    }

    fn all(model: &Model) -> Vec<&Self> {
        model.snapshot.iter().flat_map(|snapshot| &snapshot.details.alerts).collect()
    }

    fn key(&self) -> String {
        format!("{} {}", self.check, self.cause)
    }
}

#[rustfmt::skip]
const CLIENTS: &[Column<ClientRow>] = &[
    text("NODE", 6, 0, |client| short(&client.node).to_owned()),
    text("CLIENT", 21, 0, |client| client.addr.clone()),
    text("NAME", 12, 2, |client| client.name.clone()),
    text("USER", 10, 4, |client| client.user.clone()),
    text("COMMAND", 14, 1, |client| client.command.clone()),
    number("AGE", 5, 5, |client| client.age_s as f64, |client| units::age(client.age_s)),
    number("IDLE", 5, 3, |client| client.idle_s as f64, |client| units::age(client.idle_s)),
    number("MEMORY", 8, 6, |client| client.memory_bytes as f64, memory),
];

impl Row for ClientRow {
    const TABLE: TableName = TableName::Clients;

    fn columns() -> &'static [Column<Self>] {
        CLIENTS
    }

    fn all(model: &Model) -> Vec<&Self> {
        model.snapshot.iter().flat_map(|snapshot| snapshot.details.clients.iter().flatten()).collect()
    }

    fn key(&self) -> String {
        format!("{} {}", self.node, self.id)
    }

    fn cell(&self, column: &Column<Self>, model: &Model) -> String {
        match column.title {
            "NODE" => model.name_of(&self.node).to_owned(),
            _ => (column.cell)(self),
        }
    }
}

fn memory(client: &ClientRow) -> String {
    units::bytes(client.memory_bytes as f64)
}

#[rustfmt::skip]
const SLOW: &[Column<SlowRow>] = &[
    number("TIME", 11, 0, |slow| slow.time_s as f64, |slow| units::date_and_time(slow.time_s * 1000)),
    text("NODE", 6, 1, |slow| short(&slow.node).to_owned()),
    number("TOOK", 7, 0, |slow| slow.took_us as f64, |slow| units::latency_us(slow.took_us)),
    text("CLIENT", 21, 2, |slow| slow.addr.clone()),
    text("NAME", 12, 3, |slow| slow.name.clone()),
    filling("COMMAND", 30, |slow| slow.command.clone()),
];

impl Row for SlowRow {
    const TABLE: TableName = TableName::Slow;

    fn columns() -> &'static [Column<Self>] {
        SLOW
    }

    fn all(model: &Model) -> Vec<&Self> {
        model.snapshot.iter().flat_map(|snapshot| snapshot.details.slow.iter().flatten()).collect()
    }

    fn key(&self) -> String {
        format!("{} {}", self.node, self.id)
    }

    fn cell(&self, column: &Column<Self>, model: &Model) -> String {
        match column.title {
            "TIME" => units::clock_or_date(self.time_s * 1000, model.server_ms()),
            "NODE" => model.name_of(&self.node).to_owned(),
            _ => (column.cell)(self),
        }
    }
}

#[rustfmt::skip]
const FILES: &[Column<StoreFile>] = &[
    text("FILE", 18, 0, |file| file.name.clone()),
    text("STATE", 8, 1, |file| file.state.clone()),
    number("SIZE", 8, 2, |file| file.bytes as f64, |file| units::bytes(file.bytes as f64)),
    number("LIVE", 8, 3, |file| file.live_bytes as f64, |file| units::bytes(file.live_bytes as f64)),
    number("DELETED", 8, 5, |file| file.tombstone_bytes as f64,
        |file| units::bytes(file.tombstone_bytes as f64)),
    number("DEAD", 8, 4, |file| file.dead_bytes() as f64, |file| units::bytes(file.dead_bytes() as f64)),
    number("SHARE", 6, 0, dead_share, |file| units::percent(dead_share(file))),
];

impl Row for StoreFile {
    const TABLE: TableName = TableName::Files;

    fn columns() -> &'static [Column<Self>] {
        FILES
    }

    /// Returns the files with most dead bytes first.
    fn all(model: &Model) -> Vec<&Self> {
        let files =
            model.snapshot.iter().flat_map(|snapshot| snapshot.details.files.iter().flatten().flatten());
        let mut files: Vec<&Self> = files.collect();
        files.index_sort_by_key(|file| std::cmp::Reverse(file.dead_bytes()));
        files
    }

    fn key(&self) -> String {
        self.name.clone()
    }
}

/// Returns the share of dead bytes in a file, 0 to 1.
pub fn dead_share(file: &StoreFile) -> f64 {
    file.dead_bytes() as f64 / (file.bytes as f64).max(1.0)
}
