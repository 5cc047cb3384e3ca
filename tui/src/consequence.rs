//! The orders that are possible now, and what each does, in words.

use caskade_api::{NodeRow, PlanStatus};

use crate::model::Model;
use crate::order::Order;
use crate::table;
use crate::table_state::TableName;
use crate::units;

/// Returns the changes that make sense now: for the selected node, if nodes are on the screen, and for the
/// running plan.
pub fn possible(model: &Model) -> Vec<Order> {
    let mut orders = Vec::new();
    let nodes = model.screen.table() == TableName::Nodes;
    if let Some(row) = table::selected::<NodeRow>(model).filter(|_| nodes) {
        let id = row.id.clone();
        orders.push(match model.withdrawn.get(&id) {
            _ if row.state == "down" => Order::Rebuild(id),
            Some(&"drained") => Order::Undrain(id),
            _ => Order::Drain(id),
        });
    }
    if let Some(plan) = plan(model) {
        orders.push(if plan.paused { Order::Resume } else { Order::Pause });
        orders.push(Order::Throttle(None));
        orders.extend(plan.can_abort.then_some(Order::Abort));
    }
    orders
}

/// Returns the change in a few words.
pub fn name(order: &Order, model: &Model) -> String {
    let plan = plan(model).map_or_else(|| "the plan".to_owned(), |plan| format!("plan {}", plan.id));
    match order {
        Order::Drain(id) => format!("drain node {}", model.name_of(id)),
        Order::Undrain(id) => format!("end the drain of node {}", model.name_of(id)),
        Order::Rebuild(id) => format!("rebuild the copies of node {}", model.name_of(id)),
        Order::Pause => format!("pause {plan}"),
        Order::Resume => format!("resume {plan}"),
        Order::Abort => format!("abort {plan}"),
        Order::Throttle(_) => "limit the rate of copies".to_owned(),
    }
}

/// Returns what happens if the node accepts the order.
pub fn effect(order: &Order, model: &Model) -> String {
    let row = |id: &str| {
        let rows = model.snapshot.as_ref().map_or(&[][..], |snapshot| &snapshot.nodes.nodes);
        rows.iter().find(|row| row.id == id).cloned().unwrap_or_default()
    };
    let plan = plan(model).cloned().unwrap_or_default();
    let PlanStatus { id: number, copies_made: made, copies_total: total, .. } = plan;
    match order {
        Order::Drain(id) => format!(
            "Node {} hands the {} partitions that it is primary of to nodes with complete copies. It keeps \
             its own copies and receives all writes, so that it can be stopped at any time. No request \
             fails. The drain lasts until you end it.",
            model.name_of(id),
            row(id).primaries
        ),
        Order::Undrain(id) => format!(
            "Node {} becomes primary again of the partitions for which the ring names it first. No request \
             fails.",
            model.name_of(id)
        ),
        Order::Rebuild(id) => format!(
            "Node {} is down. The nodes that stand in for it receive the older records of its {} copies \
             now, and not only after rebuild_delay_ms. This sends its data over the network. If it is \
             about to return, do not rebuild: it then catches up by itself.",
            model.name_of(id),
            row(id).partitions
        ),
        Order::Pause => format!(
            "Plan {number} ({}) makes no more copies until you resume it. It has made {made} of {total}. \
             All keys stay available.",
            plan.cause
        ),
        Order::Resume => format!(
            "Plan {number} ({}) makes the {} copies that are left.",
            plan.cause,
            total - made.min(total)
        ),
        Order::Abort => format!(
            "The ring of before plan {number} ({}) counts again. Copies that were released since are made \
             again, and copies that the plan made are released: this moves data, too. Nodes that have \
             joined stay members without data.",
            plan.cause
        ),
        Order::Throttle(None) => {
            "Each node copies partitions at the rate of its own setting, migration_bytes_per_s.".to_owned()
        }
        Order::Throttle(Some(rate)) => format!(
            "Each node copies partitions at no more than {}, also for later plans. At a low rate, missing \
             copies take longer to make.",
            units::bytes_per_s(*rate as f64)
        ),
    }
}

fn plan(model: &Model) -> Option<&PlanStatus> {
    model.snapshot.as_ref()?.status.plan.as_ref()
}
