"""The chart renders valid objects, and rejects wrong values."""

import re
import tempfile
import unittest
from pathlib import Path

import yaml
from rendering import CHART, ROOT, VALUES, Failed, of_kind, pod_template, render, run

MANIFEST = ROOT / "packaging/kubernetes.yaml"


class Rendering(unittest.TestCase):
    def saved(self, *documents):
        file = Path(self.enterContext(tempfile.TemporaryDirectory())) / "objects.yaml"
        file.write_text(yaml.safe_dump_all(documents))
        return file

    def test_each_set_of_values_is_valid_for_the_oldest_and_the_newest_kubernetes(self):
        objects = of_kind(render("production", "--is-upgrade"), "Job")
        for values in "default", "production", "single":
            run("helm", "lint", "--strict", CHART, "--values", VALUES / f"{values}.yaml")
            objects += render(values).values()
        # The validator has no schemas of the Prometheus operator.
        file = self.saved(*(it for it in objects if not it["apiVersion"].startswith("monitoring.")))
        run("kubernetes-validate", "--strict", "--kubernetes-version", "1.27", file)
        run("kubernetes-validate", "--strict", file)

    def test_manifest_is_generated_from_the_chart(self):
        remedy = "run: bash packaging/manifest >packaging/kubernetes.yaml"
        self.assertEqual(MANIFEST.read_text().strip(), run("bash", ROOT / "packaging/manifest"), remedy)

    def test_fields_that_cannot_change_are_those_of_earlier_manifests(self):
        spec = render("default")["StatefulSet/caskade"]["spec"]
        del spec["replicas"], spec["template"]
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "50Gi"}}}
        fixed = {
            "serviceName": "caskade-nodes",
            "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": {"app.kubernetes.io/name": "caskade"}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }
        self.assertEqual(spec, fixed)

    def test_chart_has_the_version_of_the_programs(self):
        version = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual([chart["version"], chart["appVersion"]], [version, version])

    def test_only_an_installation_makes_secrets(self):
        secret = render("default")["Secret/caskade"]
        self.assertEqual(len(set(secret["data"].values())), 3)
        self.assertTrue(secret["immutable"])
        self.assertEqual(of_kind(render("production"), "Secret"), [])
        with self.assertRaisesRegex(Failed, "an upgrade makes no new secrets"):
            render("default", "--is-upgrade")

    def test_roles_and_the_port_of_a_sentinel_are_offered(self):
        objects = render("default", "--set=singleMaster=true,sentinelPort=true,sentinelOpen=true")
        container = pod_template(objects["StatefulSet/caskade"])["spec"]["containers"][0]
        variables = {it["name"]: it.get("value") for it in container["env"]}
        self.assertEqual(variables["CASKADE_SINGLE_MASTER"], "true")
        self.assertEqual(variables["CASKADE_SENTINEL_OPEN"], "true")
        port = objects["Service/caskade"]["spec"]["ports"][-1]["targetPort"]
        number = {it["name"]: it["containerPort"] for it in container["ports"]}[port]
        self.assertEqual(variables["CASKADE_SENTINEL_LISTEN"], f"0.0.0.0:{number}")

    def test_more_nodes_restart_no_pod(self):
        three, five = (render("default", f"--set=nodes={nodes}")["StatefulSet/caskade"] for nodes in (3, 5))
        self.assertEqual(five["spec"]["replicas"], 5)
        self.assertEqual(pod_template(three), pod_template(five))

    def test_services_select_no_job_and_no_other_release(self):
        own, other = render("production"), render("production", release="other")
        self.assertFalse(own.keys() & other.keys())
        workloads = {name: it for name, it in (own | other).items() if it["kind"] in ("StatefulSet", "CronJob", "Job")}
        for service in "Service/caskade", "Service/caskade-nodes":
            selector = own[service]["spec"]["selector"].items()
            selected = [name for name, it in workloads.items() if selector <= pod_template(it)["metadata"]["labels"].items()]
            self.assertEqual(selected, ["StatefulSet/caskade"])

    def test_every_object_names_its_namespace_and_every_pod_has_the_labels_and_annotations(self):
        objects = [*render("default").values(), *render("production").values()]
        self.assertEqual({it["metadata"].get("namespace") for it in objects}, {"shop"})
        pods = [pod_template(it) for it in render("production").values() if it["kind"] in ("StatefulSet", "CronJob", "Job")]
        self.assertEqual([(it["metadata"]["labels"]["team"], it["metadata"]["annotations"]) for it in pods], [("shop", {"restarted": "1"})] * 5)
        self.assertNotIn("  namespace:", MANIFEST.read_text())

    def test_backup_that_has_never_succeeded_fires_after_two_days(self):
        rules = render("production")["PrometheusRule/caskade"]["spec"]["groups"][0]["rules"]
        rules = {"groups": [{"name": "backup", "rules": [it for it in rules if it["alert"] == "CaskadeBackupMissing"]}]}
        name = 'caskade_last_backup_timestamp_seconds{job="caskade",namespace="shop"}'
        cases = [
            {
                "interval": "4m",
                "input_series": [{"series": name, "values": values}],
                "promql_expr_test": [
                    {"expr": 'count(ALERTS{alertstate="firing"}) or vector(0)', "eval_time": "49h", "exp_samples": [{"labels": "{}", "value": firing}]}
                ],
            }
            for values, firing in [("0x750", 1), ("0x300 9x450", 0)]
        ]
        run("promtool", "test", "rules", self.saved({"rule_files": [str(self.saved(rules))], "tests": cases}))

    def test_wrong_values_are_rejected_by_name(self):
        for value, error in {
            "node=3": "'node'",
            "nodes=0": "nodes",
            "volume.size=50GB": "size",
            "together={1024}": "together",
            "settings.max-clients=5": "max-clients",
            "settings.requirepass=word": "use the value auth",
            "settings.listen=7000": "settings.listen",
            "settings.tls_ca=ca.crt": "no certificate",
            "settings.tls_auth_clients=yes": "no certificate",
            "backup.destination=/tmp/lost": "destination",
            "backup.destination=/backup/shop": "backup.existingClaim",
            "auth.secondClusterKey=next": "needs auth.existingSecret",
            "auth.existingSecret=own,auth.secondClusterKey=cluster": "the same key",
            f"fullnameOverride={'x' * 45}": "at most 44",
        }.items():
            with self.subTest(value), self.assertRaisesRegex(Failed, error):
                render("default", "--set", value)

    def test_alerts_read_only_their_own_release(self):
        rules = render("production")["PrometheusRule/caskade"]["spec"]
        packaged = set(re.findall(r"alert: (?!CaskadeStandby)(\w+)", (ROOT / "monitoring/alerts.yml").read_text()))
        self.assertEqual({it["alert"] for it in rules["groups"][0]["rules"]}, packaged | {"CaskadePodMissing", "CaskadeBackupMissing"})
        series = {
            'up{job="caskade",namespace="shop"}': 0,
            'caskade_coordinator_known{job="caskade",namespace="shop"}': 0,
            'caskade_coordinator_known{job="caskade",namespace="other"}': 1,
            'caskade_cluster_partitions_unavailable{job="other",namespace="shop"}': 7,
        }
        firing = "CaskadeNodeDown", "CaskadeNoCoordinator", "CaskadePodMissing"
        query = {
            "expr": 'count by (alertname, namespace) (ALERTS{alertstate="firing"})',
            "eval_time": "8m",
            "exp_samples": [{"labels": f'{{alertname="{name}",namespace="shop"}}', "value": 1} for name in firing],
        }
        inputs = [{"series": name, "values": f"{value}+0x10"} for name, value in series.items()]
        case = {"interval": "1m", "input_series": inputs, "promql_expr_test": [query]}
        run("promtool", "test", "rules", self.saved({"rule_files": [str(self.saved(rules))], "tests": [case]}))
