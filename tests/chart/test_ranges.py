"""Each range of a query holds the two samples that a rate needs, also if Prometheus scrapes rarely."""

import json
import re
import tempfile
import unittest
from pathlib import Path

import yaml
from rendering import ROOT, Failed, render, run

# The default of Prometheus, and the limit that docs/monitoring.md states.
SCRAPE_DEFAULT_S, SCRAPE_MAX_S = 60, 120
# Grafana assumes this interval for a query that names none, whatever Prometheus does.
GRAFANA_ASSUMES = "15s"
UNITS_S = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800, "y": 31536000}
DURATION = r"(\d+)(ms|[smhdwy])"
# A range or a subquery, with a duration or a variable of Grafana.
RANGE = re.compile(rf"(?<=[\w}})])\s?\[((?:{DURATION})+|\$__\w+|\$\{{__\w+\}})(?::\w*)?\]")
DASHBOARD = ROOT / "monitoring/grafana.json"


def seconds(duration):
    return sum(int(number) * UNITS_S[unit] for number, unit in re.findall(DURATION, duration))


def ranges():
    """Returns the file, the line and the text of each range in the packaged files and the manual."""
    files = [ROOT / "README.md", *(it for folder in ("monitoring", "packaging", "docs") for it in (ROOT / folder).rglob("*"))]
    return [
        (file, number, found[1])
        for file in files
        if file.is_file()
        for number, line in enumerate(file.read_text(errors="replace").splitlines(), 1)
        for found in RANGE.finditer(line)
    ]


def queries_with_ranges(dashboard, scrape):
    """Returns the queries as Grafana sends them for a short time range, with this value of the variable `scrape`."""
    queries = []
    for target in (it for panel in dashboard["panels"] for it in panel.get("targets", []) if "[" in it["expr"]):
        step = target.get("interval", GRAFANA_ASSUMES).replace("$scrape", scrape)
        query = target["expr"].replace("$__rate_interval", f"{4 * seconds(step)}s")
        queries.append(query.replace("$job", "caskade").replace("$instance", ".*"))
    return queries


def scrapes(queries, interval_s):
    """Returns a case for promtool, in which each query must have a result between two scrapes."""
    names = sorted(set(re.findall(r"\b(?:caskade|process)_\w+", " ".join(queries))))
    series = [f'{name}{{job="caskade",instance="a",result="error",le="{bound}"}}' for name in names for bound in ("1", "+Inf")]
    has_result = {"eval_time": f"{10 * interval_s - 1}s", "exp_samples": [{"labels": "{}", "value": 1}]}
    return {
        "interval": f"{interval_s}s",
        "input_series": [{"series": it, "values": "0+60x10"} for it in series],
        "promql_expr_test": [{"expr": f"group(({it}) > 0)"} | has_result for it in queries],
    }


class Ranges(unittest.TestCase):
    def test_each_range_spans_more_than_two_of_the_longest_scrape_intervals(self):
        found = ranges()
        self.assertLessEqual({DASHBOARD, ROOT / "monitoring/alerts.yml"}, {file for file, _, _ in found})
        short = [
            f"{file.relative_to(ROOT)}:{line}: [{text}]"
            for file, line, text in found
            if seconds(text) <= 2 * SCRAPE_MAX_S and (file, text) != (DASHBOARD, "$__rate_interval")
        ]
        self.assertEqual(short, [])

    def test_each_panel_has_data_as_imported_and_with_each_offered_scrape_interval(self):
        dashboard = json.loads(DASHBOARD.read_text())
        [variable] = [it for it in dashboard["templating"]["list"] if it["name"] == "scrape"]
        offered = variable["query"].split(",")
        self.assertEqual(max(map(seconds, offered)), SCRAPE_MAX_S)
        pairs = [(variable["current"]["value"], SCRAPE_DEFAULT_S), *((it, seconds(it)) for it in offered)]
        cases = [scrapes(queries_with_ranges(dashboard, chosen), interval_s) for chosen, interval_s in pairs]
        file = Path(self.enterContext(tempfile.TemporaryDirectory())) / "panels.yaml"
        file.write_text(yaml.safe_dump({"evaluation_interval": f"{min(map(seconds, offered))}s", "tests": cases}))
        run("promtool", "test", "rules", file)

    def test_chart_rejects_a_scrape_interval_that_is_too_long_for_its_alerts(self):
        for interval in "2m", f"{SCRAPE_MAX_S}s", "5m,monitoring.alerts=false":
            render("production", f"--set=monitoring.interval={interval}")
        for interval in "3m", f"{SCRAPE_MAX_S + 1}s":
            with self.subTest(interval), self.assertRaisesRegex(Failed, "monitoring.interval"):
                render("production", f"--set=monitoring.interval={interval}")
