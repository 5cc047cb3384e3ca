//! Metrics in the formats of Prometheus: OpenMetrics 1.0, and the older text format 0.0.4.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};

use super::table::{METRICS, Metric, PROCESS, Read, Readings};
use crate::context::FrontEndContext;
use crate::node::Node;

/// Media type of OpenMetrics.
pub(super) const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Media type of the text format.
pub(super) const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns all metrics, as OpenMetrics or in the text format.
pub(super) fn render(node: &dyn Node, context: &FrontEndContext, openmetrics: bool) -> String {
    let readings = std::sync::Arc::new(Readings::read(node, context));
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Rows { rows: PROCESS, readings: readings.clone() }));
    registry
        .sub_registry_with_prefix("caskade")
        .register_collector(Box::new(Rows { rows: METRICS, readings }));
    let mut text = String::new();
    // Writing to a string does not fail.
    let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
    if openmetrics { text } else { as_text_format(&text) }
}

/// Converts OpenMetrics to the text format. There a counter's comments have the name of its sample, with
/// `_total`, and units and the end are not marked.
fn as_text_format(openmetrics: &str) -> String {
    let mut text = String::with_capacity(openmetrics.len());
    let mut lines = openmetrics.lines().peekable();
    while let Some(line) = lines.next() {
        let words: Vec<&str> = line.splitn(4, ' ').collect();
        match words[..] {
            ["#", "HELP", name, help] => {
                let counter = lines.peek().is_some_and(|next| next.ends_with(" counter"));
                let total = if counter { "_total" } else { "" };
                text.push_str(&format!("# HELP {name}{total} {help}\n"));
            }
            ["#", "TYPE", name, "counter"] => text.push_str(&format!("# TYPE {name}_total counter\n")),
            ["#", "UNIT", ..] | ["#", "EOF"] => {}
            _ => {
                text.push_str(line);
                text.push('\n');
            }
        }
    }
    text
}

/// Rows of the table with the readings of one scrape.
struct Rows {
    rows: &'static [Metric],
    readings: std::sync::Arc<Readings>,
}

impl fmt::Debug for Rows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows").finish_non_exhaustive()
    }
}

impl Collector for Rows {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for row in self.rows {
            let unit = row.unit.map(|unit| Unit::Other(unit.to_owned()));
            let encoder =
                encoder.encode_descriptor(row.name, row.help, unit.as_ref(), row.read.metric_type())?;
            row.read.encode(&self.readings, encoder)?;
        }
        Ok(())
    }
}

impl Read {
    fn metric_type(&self) -> MetricType {
        match self {
            Self::Counter(_) | Self::Counters(..) => MetricType::Counter,
            Self::Gauge(_) | Self::Gauges(..) => MetricType::Gauge,
            Self::Durations(_) | Self::Classes(_) => MetricType::Histogram,
        }
    }

    fn encode(&self, readings: &Readings, mut encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        match self {
            Self::Counter(read) => ConstCounter::new(read(readings)).encode(encoder),
            Self::Gauge(read) => ConstGauge::new(read(readings)).encode(encoder),
            Self::Counters(read) => read(readings).into_iter().try_for_each(|(labels, value)| {
                ConstCounter::new(value).encode(encoder.encode_family(&labels)?)
            }),
            Self::Gauges(read) => read(readings).into_iter().try_for_each(|(labels, value)| {
                ConstGauge::new(value).encode(encoder.encode_family(&labels)?)
            }),
            Self::Classes(read) => read(readings).into_iter().try_for_each(|times| {
                let (labels, count) = ([("class", times.class)], times.buckets.iter().map(|(_, n)| n).sum());
                let mut encoder = encoder.encode_family(&labels)?;
                encoder.encode_histogram::<[(&str, &str); 0]>(times.sum_s, count, &times.buckets, None)
            }),
            Self::Durations(read) => {
                let durations = read(readings);
                encoder.encode_histogram::<[(&str, &str); 0]>(
                    durations.sum_s(),
                    durations.count(),
                    &durations.buckets(),
                    None,
                )
            }
        }
    }
}
