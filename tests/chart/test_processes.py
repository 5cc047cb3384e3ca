"""The rendered commands, probes and hooks work with real nodes."""

import json
import re
import subprocess
import unittest
import uuid

from pods import WAIT_MAX_S, Container, Release, eventually
from rendering import Failed, pod_template, render

KEYS = {f"key:{number}": f"value:{number}" for number in range(300)}


def status(node):
    return json.loads(node.caskctl("--json", "status"))


def write_keys(node):
    eventually(lambda: node.caskctl("mset", *(word for pair in KEYS.items() for word in pair)))


def upgrade_check(values, *flags):
    return render(values, "--is-upgrade", *flags)["Job/caskade-check"]


class Processes(unittest.TestCase):
    def assert_keys(self, node):
        self.assertEqual(eventually(lambda: node.caskctl("mget", *KEYS)).split(), list(KEYS.values()))

    def assert_refusals_print_their_remedy(self, release):
        # The release has another name than its pods, because Helm's records have that of the release.
        jobs = render("default", "--set=nodes=1,fullnameOverride=caskade", release="store")
        kubectl = "kubectl --namespace shop"
        leave = [f"{kubectl} exec caskade-0 -- caskctl plan leave caskade-{it}:7900 --commit --wait" for it in (1, 2)]
        unlock = f"{kubectl} delete secret --selector owner=helm,name=store,status=pending-rollback"
        retry = "helm --namespace shop rollback store 1"
        for job, commands in ("Job/caskade-rollback", [[unlock], [*leave, retry]]), ("Job/caskade-check", [leave]):
            with self.assertRaises(Failed) as refusal:
                release.run_job(jobs[job])
            # Helm 4 escapes line breaks and double quotes in the log of a hook, so that nobody could paste them.
            [message] = str(refusal.exception).splitlines()[1:]
            self.assertNotIn('"', message)
            self.assertEqual([it.split(" && ") for it in re.findall("`(.*?)`", message)], commands)

    def test_keys_survive_the_replacement_of_every_volume_and_return_from_a_backup(self):
        release = Release(self, "production")
        release.secrets["logins"] = {"peers": "the secret of this cluster", "redis-password": "a 'b' $c", "token": "t0ken"}
        release.issue_certificate("certificate")
        release.run_job(release.objects["Job/caskade-check"])
        release.start()
        nodes = release.nodes
        self.assertIn("7200000", nodes[0].caskctl("config", "get", "repair_interval_ms"))
        self.assertRegex(nodes[0].caskctl("config", "get", "together"), r"1\W+3")
        write_keys(nodes[0])
        check = upgrade_check("production")
        eventually(lambda: release.run_job(check))
        release.run_job(release.objects["CronJob/caskade-backup"])

        [endpoint] = release.objects["ServiceMonitor/caskade"]["spec"]["endpoints"]
        token = endpoint["authorization"]["credentials"]
        login = {"Authorization": f"Bearer {release.secrets[token['name']][token['key']]}"}
        self.assertIn("caskade_lease_held", nodes[1].fetch(endpoint, login))

        # Only the hook and the probe pace these steps, as in Kubernetes.
        for index in range(3):
            before = status(nodes[index])
            nodes[index].delete()
            release.delete_volume(index)
            release.create_node(index).wait_for("readinessProbe")
            after = status(nodes[index])
            self.assertEqual(after["cluster_id"], before["cluster_id"])
            self.assertNotEqual(after["node_id"], before["node_id"])
        self.assert_keys(nodes[0])
        eventually(lambda: self.assertEqual(len(status(nodes[0])["members"]), 3))

        for index in range(3):
            nodes[index].crash()
            release.delete_volume(index)
        release.start()
        self.assertEqual(eventually(lambda: nodes[0].caskctl("DBSIZE")), "0")
        release.run_job(release.objects["CronJob/caskade-restore"])
        self.assert_keys(nodes[2])

    def test_no_update_stops_a_node_while_another_one_is_down(self):
        release = Release(self, "default")
        release.start()
        nodes = release.nodes
        write_keys(nodes[0])
        check = upgrade_check("default", "--set=auth.existingSecret=caskade")
        eventually(lambda: release.run_job(check))
        with self.assertRaisesRegex(Failed, "caskade-2 is still a member"):
            release.run_job(upgrade_check("default", "--set=auth.existingSecret=caskade,nodes=2"))
        # The hooks of a revision with fewer nodes, for `helm rollback` and for Argo CD.
        for job in "Job/caskade-rollback", "Job/caskade-check":
            with self.assertRaisesRegex(Failed, "caskade-2 is still a member"):
                release.run_job(render("default", "--set=nodes=2")[job])
        self.assert_refusals_print_their_remedy(release)

        nodes[0].crash()
        for index in 1, 2:
            nodes[index].caskctl("wait", "node", "caskade-0", "down", "--timeout", "3m")
            nodes[index].wait_for("readinessProbe")
        with self.assertRaisesRegex(Failed, "a restart is not safe now"):
            release.run_job(check)
        release.run_job(release.objects["Job/caskade-rollback"])
        names = release.names.read_text()
        release.names.write_text("")
        with self.assertRaisesRegex(Failed, "still needs this node after 7 s"):
            nodes[2].execute(*nodes[2].stop_hook()[:-1], "7")
        # An uninstallation has deleted the service.
        release.names.write_text("kubernetes.default.svc\n")
        nodes[2].execute(*nodes[2].stop_hook())
        release.names.write_text(names)

        hook = nodes[2].spawn(nodes[2].stop_hook(), subprocess.PIPE)
        for _ in range(2):
            self.assertIn("must not stop now", hook.stdout.readline())
        self.assert_keys(nodes[1])
        release.create_node(0)
        self.assertIn("can stop now", hook.communicate(timeout=WAIT_MAX_S)[0])
        self.assertEqual(hook.returncode, 0)
        nodes[2].crash()
        self.assert_keys(nodes[1])
        # An update begins with this pod, so it is the repair.
        nodes[1].caskctl("wait", "node", "caskade-2", "down", "--timeout", "3m")
        release.run_job(check)

    def test_one_node_may_grow_and_full_nodes_may_get_more_memory(self):
        own = "--set=auth.existingSecret=caskade"
        release = Release(self, "default", "--set=nodes=1")
        release.create_node(0).wait_for("readinessProbe")
        release.run_job(upgrade_check("default", own))
        # Nodes that are full from their start on never get their second copies. This index has whole keys in memory.
        release = Release(self, "default", "--set=settings.memory_limit=96M,settings.index=ordered")
        release.start()
        node = release.nodes[0]
        node.caskctl("wait", "healthy")

        def fill():
            with self.assertRaisesRegex(Failed, "OOM"):
                for _ in range(10):
                    node.caskctl("mset", *(word for _ in range(100) for word in (uuid.uuid4().hex * 300, "v")))
            self.assertRaisesRegex(Failed, "memory-full", node.caskctl, "doctor")

        eventually(fill)
        eventually(lambda: release.run_job(upgrade_check("default", own)))

    def test_cluster_secret_changes_and_tls_begins_pod_by_pod(self):
        own = "--set=auth.existingSecret=own"
        release = Release(self, "default", own)
        release.secrets["own"] = {"cluster": "the leaked cluster secret", "next": "the next cluster secret", "password": "p", "metrics": "t"}
        release.issue_certificate("certificate")
        release.start()
        write_keys(release.nodes[0])
        for values, is_last in [
            ("auth.secondClusterKey=next", False),
            ("auth.keys.cluster=next,auth.secondClusterKey=cluster", False),
            ("auth.keys.cluster=next,tls.existingSecret=certificate", True),
        ]:
            release.upgrade("default", own, f"--set={values}")
            for index in 2, 1, 0:
                release.nodes[index].delete()
                release.create_node(index).wait_for("readinessProbe")
            if not is_last:
                doctor = "caskctl doctor | grep secret-round-complete"
                eventually(lambda doctor=doctor: release.nodes[0].execute("bash", "-c", doctor))
        self.assert_keys(release.nodes[0])

    def test_pod_listens_in_the_family_of_its_address_and_joins_as_a_new_node_only_at_its_first_start(self):
        release = Release(self, "default", "--set=sentinelPort=true")
        pod = pod_template(release.workload)["spec"]
        container = Container(release, "caskade-0", release.ip(0), pod, pod["containers"][0])
        container.variables["POD_IP"] = "fd00::7"
        show = [*container.command[:-1], f"{container.command[-1].strip()} config"]
        settings = container.execute(*show)
        self.assertEqual(settings.count('listen = "[::]:'), 4, settings)
        self.assertIn("join_afresh = true", settings)
        # A reboot empties the volumes in memory.
        for file in (container.root / "run/caskade").iterdir():
            file.unlink()
        self.assertNotIn("join_afresh = true", container.execute(*show))

    def test_first_pod_alone_founds_no_cluster_and_can_be_deleted(self):
        node = Release(self, "default").create_node(0)
        node.wait_for("startupProbe")
        node.probe("livenessProbe")
        eventually(lambda: self.assertRaisesRegex(AssertionError, "1 of the 3 empty nodes", node.probe, "readinessProbe"))
        node.delete()

    def test_single_node_serves_the_users_of_a_mounted_file(self):
        release = Release(self, "single")
        release.secrets["users"] = {"acl": "user shop on >word ~* +@all\n"}
        release.run_job(release.objects["Job/trial-check"])
        release.start()
        self.assertEqual(release.nodes[0].caskctl("--user=shop", "--pass=word", "ACL", "WHOAMI"), "shop")
        self.assertNotIn("lifecycle", release.nodes[0].spec)
        release.run_job(render("single", "--is-upgrade", "--set=auth.existingSecret=trial")["Job/trial-check"])

    def test_wrong_setting_fails_before_any_node_starts(self):
        for setting, error in ("replica=3", "--replica"), ("sync=sometimes", "sometimes"):
            release = Release(self, "default", f"--set=settings.{setting}")
            with self.assertRaisesRegex(Failed, error):
                release.run_job(release.objects["Job/caskade-check"])
