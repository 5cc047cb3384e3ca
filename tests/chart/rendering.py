"""Renders the chart with a set of values from the folder `values`."""

import subprocess
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "packaging/chart"
VALUES = Path(__file__).with_name("values")
NAMESPACE = "shop"


class Failed(AssertionError):
    """A command has failed. The message has its output."""


def run(*words, **options):
    done = subprocess.run(words, capture_output=True, text=True, timeout=300, check=False, **options)
    if done.returncode:
        raise Failed(f"{words[0]} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def render(values, *flags, release="caskade"):
    """Returns the objects by KIND/NAME."""
    text = run("helm", "template", release, CHART, "--namespace", NAMESPACE, "--values", VALUES / f"{values}.yaml", *flags)
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in yaml.safe_load_all(text) if it}


def of_kind(objects, kind):
    return [it for it in objects.values() if it["kind"] == kind]


def pod_template(workload):
    return workload["spec"].get("jobTemplate", workload)["spec"]["template"]
