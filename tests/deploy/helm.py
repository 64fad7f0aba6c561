"""Installs and upgrades the chart with Helm, a real API server and the real controllers.

helm_kubelet.py runs the pods' programs. Start this with helm.sh, which makes the namespaces.
"""

import json
import os
import re
import unittest
from pathlib import Path

from helm_kubelet import Kubelet
from monitoring_harness import DEADLINE_SECONDS, ROOT, Site, http

CHART = ROOT / "deploy/helm/verge"
UPGRADE = Path(__file__).resolve().with_name("helm_upgrade.yaml")
IMAGE = "--set=image.repository=registry.example.com/verge"
SERVER = "https://127.0.0.1:6443"
NODES = ["verge-0", "verge-1", "verge-2"]
CLOUD = "verge-cloud-0"
ACL_OF_ALL = '[[rules]]\npermission = "allow"\naction = "all"\ntopics = ["#"]\n'
ONE_MESSAGE = ("-C", "1", "-W", DEADLINE_SECONDS // 2)


class Chart(Site):
    def test_lint_passes(self):
        self.call("helm", "lint", "--strict", CHART, IMAGE)
        self.call(
            "helm", "lint", "--strict", CHART, IMAGE, "-f", UPGRADE, "--set=podMonitor.enabled=true"
        )

    def test_the_chart_has_the_version_of_the_programs(self):
        version = self.call("verge", "--version").stdout.split()[1]
        self.assertIn(f'appVersion: "{version}"', (CHART / "Chart.yaml").read_text())

    def test_wrong_values_are_refused_by_name(self):
        for value, named in {
            "image.repository=": "image.repository",
            "node.replica=2": "replica",
            "node.replicas=0": "replicas",
            "clients.listeners.tcp.port=1883": "tcp",
            "clients.listeners.tls.enabled=false": "clients.listeners",
            "clients.listeners.tls.port=9090": "port",
            "admin.apiKeys[0].name=a,admin.apiKeys[0].role=root": "role",
            "node.config.shutdown.deadline=1h": "deadline",
            f"fullnameOverride={'v' * 47}": "fullnameOverride",
        }.items():
            with self.subTest(value):
                done = self.call("helm", "template", CHART, IMAGE, f"--set={value}", check=False)
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(named, done.stderr)


class Cluster(Site):
    def setUp(self):
        self.assertEqual(os.getpid(), 1, "start this test with helm.sh")
        super().setUp()
        os.umask(0o022)
        self.kubelet = None
        self.call("ip", "link", "set", "lo", "up")
        self.start_control_plane()
        self.kubectl("create", "namespace", "verge")
        self.kubectl("label", "namespace", "verge", "pod-security.kubernetes.io/enforce=restricted")
        self.kubelet = Kubelet(self, "verge")

    def start_control_plane(self):
        self.token = self.write_secret("token")
        (self.dir / "tokens.csv").write_text(f"{self.token},admin,1,system:masters\n")
        cert, key = self.issue("cluster", "server", "localhost", "127.0.0.1")
        self.call("openssl", "genrsa", "-out", "accounts.key", "2048")
        etcd = "http://127.0.0.1:2379"
        self.start(
            "etcd", "etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}"
        )
        self.start(
            "apiserver",
            *(
                "kube-apiserver",
                f"--etcd-servers={etcd}",
                "--service-cluster-ip-range=10.96.0.0/24",
            ),
            *(
                "--bind-address=127.0.0.1",
                "--advertise-address=127.0.0.1",
                "--endpoint-reconciler-type=none",
            ),
            *(f"--tls-cert-file={cert}", f"--tls-private-key-file={key}"),
            *(
                "--token-auth-file=tokens.csv",
                "--authorization-mode=RBAC",
                "--service-account-issuer=test",
            ),
            *(
                "--service-account-key-file=accounts.key",
                "--service-account-signing-key-file=accounts.key",
            ),
        )
        cluster = {"server": SERVER, "certificate-authority": str(self.dir / "cluster/ca.pem")}
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [
                {
                    "name": "test",
                    "context": {"cluster": "test", "user": "test", "namespace": "verge"},
                }
            ],
            "current-context": "test",
        }
        self.env["KUBECONFIG"] = str(self.dir / "kubeconfig")
        (self.dir / "kubeconfig").touch(0o600)
        (self.dir / "kubeconfig").write_text(json.dumps(kubeconfig))
        self.until("the API server is ready", lambda: self.request("/readyz"))
        self.start(
            "controllers",
            *(
                "kube-controller-manager",
                "--kubeconfig=kubeconfig",
                "--leader-elect=false",
                "--secure-port=0",
            ),
            "--controllers=statefulset,endpointslice,disruption",
        )

    def request(self, path, method="GET", body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        data = body and json.dumps(body).encode()
        return http(SERVER + path, data, headers, method, ca=self.dir / "cluster/ca.pem")

    def api(self, path, method="GET", body=None):
        return json.loads(self.request(path, method, body))

    def kubectl(self, *arguments):
        return self.call("kubectl", *arguments).stdout

    def get(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "-o", "json"))

    def until(self, what, probe):
        def stepped():
            if self.kubelet:
                self.kubelet.step()
            return probe()

        return super().until(what, stepped)

    def secret(self, name, files):
        self.kubectl("create", "secret", "generic", name, *(f"--from-file={it}" for it in files))

    def follow_the_manual(self):
        """Runs the commands that docs/deploy.md gives for the Secrets and the installation."""
        manual = (ROOT / "docs/deploy.md").read_text()
        script = re.search(r"### Install\n.*?```sh\n(.*?)```", manual, re.DOTALL)[1]
        script = script.replace("kubectl create namespace verge\n", "")
        (self.dir / "deploy").symlink_to(ROOT / "deploy")
        return self.call("bash", "-euc", script).stdout

    def helm_upgrade(self, *arguments):
        return self.call("helm", "upgrade", "verge", CHART, IMAGE, *arguments).stdout

    def ctl(self, pod, *arguments, **options):
        return self.kubelet.pods[pod].exec("verge", "ctl", *arguments, **options)

    def until_rolled_out(self, nodes):
        """Waits until every pod has the latest template, and each node is linked with all members."""

        def is_rolled_out(it):
            status, replicas = it["status"], it["spec"]["replicas"]
            counts = [status.get(key) for key in ("replicas", "updatedReplicas", "readyReplicas")]
            return (
                status.get("observedGeneration") == it["metadata"]["generation"]
                and counts == [replicas] * 3
            )

        def is_linked(node):
            members = json.loads(self.ctl(node, "nodes", "--json").stdout)["items"]
            linked = {
                it["node_id"]: it["mesh_addr"] for it in members if it["linked"] or it["is_self"]
            }
            return linked == {it: f"{self.kubelet.pods[it].address}:7883" for it in [*nodes, CLOUD]}

        sets = "/apis/apps/v1/namespaces/verge/statefulsets"
        self.until(
            "the pods are rolled out", lambda: all(map(is_rolled_out, self.api(sets)["items"]))
        )
        self.until("the mesh is linked", lambda: all(map(is_linked, nodes)))

    def client(self, command, node, *arguments, scheme="tls", port=8883, **options):
        """Runs a client outside the pods, which verifies the node by the name in its certificate."""
        hosts = self.dir / "hosts"
        hosts.write_text(f"{self.kubelet.pods[node].address} mqtt.example.com\n")
        resolving = (
            "unshare",
            "--mount",
            "sh",
            "-ec",
            'mount --bind "$0" /etc/hosts; exec "$@"',
            hosts,
        )
        target = (
            "--url",
            f"{scheme}://mqtt.example.com:{port}",
            "--ca",
            "client-ca/ca.pem",
            "-q",
            "1",
        )
        return self.call(*resolving, "verge", command, *target, *arguments, **options)

    def test_the_chart_installs_and_upgrades(self):
        self.assertIn("verge-0 verge-1 verge-2 verge-cloud-0", self.follow_the_manual())
        self.until_rolled_out(NODES)
        self.check_objects()
        self.check_defaults_are_closed()

        # A message crosses the mesh, and another one waits in a session during the upgrade.
        self.ctl("verge-0", "users", "set", "alice", stdin="password of alice\n")
        for node in NODES:
            self.until(
                "the user is replicated",
                lambda node=node: "alice" in self.ctl(node, "users").stdout,
            )
        alice = ("-u", "alice", "-P", "password of alice")
        inbox = (*alice, "-c", "-i", "inbox", "-t", "clients/alice/inbox")
        self.client("sub", "verge-2", *inbox, "-W", "2")
        self.client("pub", "verge-1", *alice, "-t", "clients/alice/inbox", "-m", "first")
        self.assertEqual(self.client("sub", "verge-2", *inbox, *ONE_MESSAGE).stdout, "first\n")
        self.client("pub", "verge-1", *alice, "-t", "clients/alice/inbox", "-m", "second")
        forbidden = ("pub", "verge-1", *alice, "-t", "clients/bob/inbox", "-m", "third")
        self.assertNotEqual(self.client(*forbidden, check=False).returncode, 0)

        # New permissions reach running pods.
        (self.dir / "acl.toml").write_text(ACL_OF_ALL)
        self.helm_upgrade("--set-file=clients.acl=acl.toml")
        self.until("the ACL applies", lambda: self.client(*forbidden, check=False).returncode == 0)
        self.assertEqual(self.kubelet.stopped, [])

        self.create_optional_secrets()
        self.helm_upgrade("-f", UPGRADE)
        self.until_rolled_out(NODES)
        self.assertEqual(
            [it for it in self.kubelet.stopped if it[0] != CLOUD], [(it, 0) for it in NODES[::-1]]
        )
        self.assertIn((CLOUD, 0), self.kubelet.stopped)
        self.assertEqual(self.client("sub", "verge-2", *inbox, *ONE_MESSAGE).stdout, "second\n")
        self.check_options()

        # Scaling down drains the last pod into the others, and restarts none.
        self.client("pub", "verge-1", *alice, "-t", "clients/alice/inbox", "-m", "fourth")
        self.kubelet.stopped.clear()
        self.helm_upgrade("-f", UPGRADE, "--set=node.replicas=2")
        self.until_rolled_out(NODES[:2])
        self.assertEqual(self.kubelet.stopped, [("verge-2", 0)])
        self.assertEqual(self.client("sub", "verge-0", *inbox, *ONE_MESSAGE).stdout, "fourth\n")

        self.check_other_shapes()
        self.call("helm", "uninstall", "verge")
        self.assertEqual(self.get("statefulsets,services")["items"], [])
        self.assertEqual(len(self.get("persistentvolumeclaims")["items"]), 4)

    def check_objects(self):
        mesh = self.get("service", "verge-mesh")["spec"]
        self.assertEqual((mesh["clusterIP"], mesh["publishNotReadyAddresses"]), ("None", True))

        def served():
            slices = self.get("endpointslices", "-l", "kubernetes.io/service-name=verge")["items"]
            endpoints = (endpoint for it in slices for endpoint in it["endpoints"])
            return sorted(it["targetRef"]["name"] for it in endpoints if it["conditions"]["ready"])

        self.until("the clients' Service has the nodes", lambda: served() == NODES)
        budget = {"expectedPods": 3, "currentHealthy": 3, "disruptionsAllowed": 1}.items()
        self.until(
            "one disruption is allowed",
            lambda: budget <= self.get("pdb", "verge")["status"].items(),
        )
        pod = self.get("pod", "verge-0")["spec"]
        self.assertEqual(pod["terminationGracePeriodSeconds"], 75)
        self.assertTrue(pod["containers"][0]["securityContext"]["readOnlyRootFilesystem"])

    def check_defaults_are_closed(self):
        anonymous = self.client("pub", "verge-0", "-t", "a", "-m", "a", check=False)
        self.assertIn("Not authorized", anonymous.stderr)
        for name, pod in self.kubelet.pods.items():
            self.assertRegex(Path(f"/proc/{pod.process.pid}/status").read_text(), r"Uid:\s+65532")
            files = Path(f"/proc/{pod.process.pid}/root/etc/verge").rglob("*.key")
            keys = {it.name for it in files}
            self.assertEqual(keys, {"mesh.key"} if name == CLOUD else {"mesh.key", "tls.key"})
            self.assertEqual(http(f"http://{pod.address}:9090/readyz").split(), ["ready"])
            self.assertIn("verge_certificate_expiry", http(f"http://{pod.address}:9090/metrics"))
            with self.assertRaisesRegex(OSError, "refused"):
                http(f"http://{pod.address}:18083/healthz")

    def create_optional_secrets(self):
        self.call("verge", "passwd", "users", "bob", stdin="password of bob\n")
        self.secret("verge-users", ["users"])
        self.secret("verge-client-ca", ["client-ca/ca.pem", "client-ca/crl.pem"])
        cert, key = self.issue(
            "admin-ca", "server", "localhost", *(f"10.244.0.{it}" for it in range(2, 12))
        )
        self.secret(
            "verge-admin-tls", [f"tls.crt={cert}", f"tls.key={key}", "ca.crt=admin-ca/ca.pem"]
        )
        self.call("verge", "passwd", "operators", "olga", stdin="password of olga\n")
        self.viewer = self.write_secret("monitoring")
        self.kubectl("delete", "secret", "verge-admin")
        self.secret("verge-admin", ["admin=admin.secret", "monitoring", "operators"])
        self.kubectl(
            "create",
            "secret",
            "generic",
            "verge-cloud-env",
            "--from-literal=VERGE__LOG__FORMAT=text",
        )

    def check_options(self):
        bob = ("-u", "bob", "-P", "password of bob")
        self.client(
            "pub", "verge-0", *bob, "-t", "clients/bob/a", "-m", "1", scheme="wss", port=8084
        )
        self.client(
            "pub",
            "verge-1",
            *bob,
            "--scram",
            "-t",
            "clients/bob/a",
            "-m",
            "2",
            scheme="quic",
            port=14567,
        )

        cert, key = self.issue("client-ca", "client", "car-17")
        car = ("--cert", cert, "--key", key)
        alerts = (*car, "-c", "-i", "alerts", "-t", "clients/car-17/alert")
        self.client("sub", "verge-0", *alerts, "-W", "2")
        report = ("pub", "verge-1", *car, "-t", "clients/car-17/state", "-m", '{"speed": 40}')
        self.client(*report)
        self.assertEqual(
            json.loads(self.client("sub", "verge-0", *alerts, *ONE_MESSAGE).stdout)["speed"], 40
        )

        def speeds():
            url = f"https://{self.kubelet.pods[CLOUD].address}:18083/api/v1/query"
            headers = {"Authorization": f"Bearer {self.viewer}", "Content-Type": "application/json"}
            query = {
                "sql": "SELECT origin, speed FROM messages WHERE topic = 'clients/car-17/state'"
            }
            return json.loads(
                http(url, json.dumps(query).encode(), headers, ca=self.dir / "admin-ca/ca.pem")
            )["rows"]

        self.assertEqual(
            self.until("the lake has the report", speeds), [{"origin": "verge-1", "speed": 40}]
        )
        self.assertIn(" INFO ", self.log(CLOUD))
        with self.assertRaisesRegex(OSError, "401"):
            http(
                f"https://{self.kubelet.pods['verge-0'].address}:18083/api/v1/clients",
                ca=self.dir / "admin-ca/ca.pem",
            )

        # A new revocation list reaches running pods.
        self.call("verge", "pki", "revoke", cert, "--ca", "client-ca")
        self.kubectl("delete", "secret", "verge-client-ca")
        self.secret("verge-client-ca", ["client-ca/ca.pem", "client-ca/crl.pem"])
        self.until(
            "the certificate is refused", lambda: self.client(*report, check=False).returncode != 0
        )

    def check_other_shapes(self):
        """Has the API server validate what needs a cloud provider, and the smallest release."""
        largest = (
            "external.domain=mesh.example.com,external.loadBalancerSourceRanges={192.0.2.0/24},"
            "clients.service.type=LoadBalancer,clients.listeners.quic.enabled=true,"
            "image.pullSecrets={pull},node.storage.className=ssd,node.nodeSelector.disk=ssd,"
            "node.tolerations[0].operator=Exists,node.disruptionBudget.maxUnavailable=25%,"
            "cloud.serviceAccountAnnotations.role=lake"
        )
        smallest = (
            "node.replicas=1,cloud.enabled=false,mesh.crl=false,clients.acl=,shutdown.delaySeconds=0,"
            "networkPolicy.enabled=false,node.disruptionBudget.enabled=false"
        )
        for values in (largest, smallest):
            objects = self.call("helm", "template", "other", CHART, IMAGE, f"--set={values}").stdout
            self.call(
                "kubectl",
                "create",
                "--dry-run=server",
                "--validate=strict",
                "-f",
                "-",
                stdin=objects,
            )


if __name__ == "__main__":
    unittest.main()
