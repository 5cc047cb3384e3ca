//! Redis clients of a database with a limit (R24): [`churn`] and [`volatile`] under faults, and the dialogues
//! of [`calm`] and [`pressure`]. They share a [`cache`].

pub(crate) mod cache;
pub(crate) mod calm;
pub(crate) mod churn;
pub(crate) mod pressure;
pub(crate) mod volatile;
