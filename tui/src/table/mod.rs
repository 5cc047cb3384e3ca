//! Tables that the operator filters and sorts: columns, the rows to show, and the selected row.
//!
//! Pure functions of the model, which has the rows and the [`crate::table_state`].

mod columns;
mod detail_columns;
mod filter;

pub(crate) use columns::{cpu, kind_of, primary_keys};
pub use columns::{part_done, state_of_node, time_left};
pub use detail_columns::dead_share;

use std::cmp::Ordering;

use caskade_api::sorting::IndexSort;
use caskade_api::{Event, NodeRow, StoreFile, Task};

use crate::details::{Alert, ClientRow, SlowRow};
use crate::members::NAME_WIDTH_MIN;
use crate::model::Model;
use crate::table_state::TableName;
use filter::Filter;

/// One column.
pub struct Column<T> {
    /// Header. In lower case it is the column's name in filters.
    pub title: &'static str,
    /// Width; for a column that `fills`, the least at which other columns are beside it.
    pub width: u16,
    /// Priority where the columns do not fit into the width: 0 is always shown, then the lowest first.
    pub rank: u8,
    /// Whether the text is aligned on the left.
    pub left: bool,
    /// Whether the column gets the rest of the width.
    pub fills: bool,
    /// Returns the text of a cell.
    pub cell: fn(&T) -> String,
    /// Returns the number to sort by; `None`: sort by the text.
    pub number: Option<fn(&T) -> f64>,
}

/// A row of a table.
pub trait Row: Sized + 'static {
    /// The table.
    const TABLE: TableName;

    /// Returns the columns in their order.
    fn columns() -> &'static [Column<Self>];

    /// Returns all rows in their usual order.
    fn all(model: &Model) -> Vec<&Self>;

    /// Returns the name of the row, unique in the table.
    fn key(&self) -> String;

    /// Returns the text of a cell.
    fn cell(&self, column: &Column<Self>, _model: &Model) -> String {
        (column.cell)(self)
    }

    /// Returns the width of a column in a table of `room` columns; 0 hides it.
    fn width(column: &Column<Self>, model: &Model, room: u16) -> u16 {
        column.width_with_names(model, room)
    }
}

impl<T> Column<T> {
    /// Returns whether its cells are names of nodes.
    pub(crate) fn has_names(&self) -> bool {
        matches!(self.title, "NODE" | "FROM" | "TO")
    }

    /// Returns its width, widened for the names of the nodes by up to a quarter of `room`.
    fn width_with_names(&self, model: &Model, room: u16) -> u16 {
        let more =
            if self.has_names() { model.name_width(usize::from(room / 4)) - NAME_WIDTH_MIN } else { 0 };
        self.width + more as u16
    }
}

/// Returns the rows that pass the filter, in their order.
pub fn rows<T: Row>(model: &Model) -> Vec<&T> {
    let state = model.table(T::TABLE);
    let filter = Filter::new::<T>(&state.filter);
    let mut rows = T::all(model);
    rows.retain(|row| filter.passes(*row, model));
    if let Some((sort, column)) = state.sort.and_then(|sort| Some((sort, T::columns().get(sort.column)?))) {
        let order = |a: &&T, b: &&T| {
            let order = compare(*a, *b, column, model);
            if sort.reversed { order.reverse() } else { order }
        };
        rows.index_sort_by(order);
    }
    rows
}

/// Compares two rows: the largest number or the first text is first.
fn compare<T: Row>(a: &T, b: &T, column: &Column<T>, model: &Model) -> Ordering {
    match column.number {
        Some(number) => number(b).total_cmp(&number(a)),
        None => a.cell(column, model).cmp(&b.cell(column, model)),
    }
}

/// Returns the keys of the rows that a table shows.
pub fn keys(model: &Model, table: TableName) -> Vec<String> {
    fn of<T: Row>(model: &Model) -> Vec<String> {
        rows::<T>(model).into_iter().map(T::key).collect()
    }
    match table {
        TableName::Nodes => of::<NodeRow>(model),
        TableName::Tasks => of::<Task>(model),
        TableName::Events => of::<Event>(model),
        TableName::Alerts => of::<Alert>(model),
        TableName::Clients => of::<ClientRow>(model),
        TableName::Slow => of::<SlowRow>(model),
        TableName::Files => of::<StoreFile>(model),
        TableName::Value => (0..model.value_lines(model.width).len()).map(|line| line.to_string()).collect(),
    }
}

/// Returns the titles of a table's columns.
pub fn titles(table: TableName) -> impl Iterator<Item = &'static str> {
    fn of<T: Row>() -> Vec<&'static str> {
        T::columns().iter().map(|column| column.title).collect()
    }
    let titles = match table {
        TableName::Nodes => of::<NodeRow>(),
        TableName::Tasks => of::<Task>(),
        TableName::Events => of::<Event>(),
        TableName::Alerts => of::<Alert>(),
        TableName::Clients => of::<ClientRow>(),
        TableName::Slow => of::<SlowRow>(),
        TableName::Files => of::<StoreFile>(),
        TableName::Value => Vec::new(),
    };
    titles.into_iter()
}

/// Returns the selected row, if the table has rows.
pub fn selected<T: Row>(model: &Model) -> Option<&T> {
    let rows = rows::<T>(model);
    rows.get(place(model, &rows)).copied()
}

/// Returns the place of the selected row among the rows of its table.
pub fn place<T: Row>(model: &Model, rows: &[&T]) -> usize {
    let keys: Vec<String> = rows.iter().map(|row| row.key()).collect();
    model.table(T::TABLE).place_in(&keys)
}
