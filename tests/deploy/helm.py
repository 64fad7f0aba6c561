"""Installs and upgrades the chart with Helm, a real API server and the real controllers.

helm_kubelet.py runs the pods' programs. Start this with helm.sh, which makes the namespaces.
"""

import json
import os
import re
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from helm_kubelet import Kubelet
from monitoring_harness import DEADLINE_SECONDS, ROOT, Site, http, replaced

CHART = ROOT / "deploy/helm/verge"
UPGRADE = Path(__file__).resolve().with_name("helm_upgrade.yaml")
IMAGE = "--set=image.repository=registry.example.com/verge"
SERVER = "https://127.0.0.1:6443"
NODES = ["verge-0", "verge-1", "verge-2"]
CLOUD = "verge-cloud-0"
CLOUDS = [CLOUD, "verge-cloud-1"]
# The commit of chart 0.1.0, which has one cloud pod with the lake on its own volume.
RELEASED = "8e8271c"
ONE_NODE = (
    "--set=node.replicas=1,node.minReadySeconds=0,shutdown.delaySeconds=0,"
    "node.config.uplink.select={clients/#}"
)
BUCKET = "--set=cloud.config.lake.dir=s3://vehicles/lake"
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
        pushed = f"push registry.example.com/verge:{version}\n"
        self.assertIn(pushed, (ROOT / "docs/operate/deploy.md").read_text())

    def test_a_pod_is_ready_only_with_a_link(self):
        objects = self.call("helm", "template", CHART, IMAGE).stdout
        probes = re.findall(r'readinessProbe:\s+httpGet: {path: "(.*)"', objects)
        self.assertEqual(probes, ["/readyz?linked=true"] * 2)

    def test_every_node_may_pass_changes_on_and_scaling_keeps_the_list(self):
        def peers(values):
            objects = self.call("helm", "template", "verge", CHART, IMAGE, f"--set={values}").stdout
            [listed] = set(re.findall(r" peers = (.*)", objects))
            return set(json.loads(listed))

        self.assertEqual(peers("node.replicas=1"), peers("node.replicas=10"))
        self.assertIn("verge-10", peers("node.replicas=11"))
        self.assertLess({"a", "b", *NODES}, peers("mesh.issuers={a},admin.peers={b}"))

    def test_wrong_values_are_refused_by_name(self):
        for value, named in {
            "image.repository=": "image.repository",
            "node.replica=2": "replica",
            "node.replicas=0": "replicas",
            "clients.listeners.tcp.port=1883": "tcp",
            "clients.listeners.tls.enabled=false": "clients.listeners",
            "clients.listeners.tls.port=9090": "port",
            "admin.apiKeys[0].name=a,admin.apiKeys[0].role=root": "role",
            "admin.apiKeys[0].name=a,admin.apiKeys[0].role=viewer": "administrator",
            "mesh.grants=off": "grants",
            "node.config.shutdown.deadline=1h": "deadline",
            "cloud.storage.accessMode=ReadWriteOncePod": "accessMode",
            "cloud.storage.perPod=true,cloud.storage.existingClaim=a": "existingClaim",
            "cloud.storage.perPod=true,cloud.replicas=2": "cloud.replicas",
            "cloud.storage.perPod=true,cloud.replicas=2,cloud.config.lake.dir=/var/lib/verge/a": "cloud.replicas",
            f"fullnameOverride={'v' * 47}": "fullnameOverride",
        }.items():
            with self.subTest(value):
                done = self.call("helm", "template", CHART, IMAGE, f"--set={value}", check=False)
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(named, done.stderr)

    def test_nodes_are_told_whether_the_lake_is_shared(self):
        for value, is_shared in {
            "cloud.enabled=true": True,
            "cloud.config.lake.dir=s3://vehicles/lake": True,
            "cloud.config.lake.dir=/mnt/lake,cloud.replicas=2": True,
            "cloud.config.lake.dir=/mnt/lake": False,
            "cloud.storage.perPod=true": False,
            "cloud.enabled=false": False,
            "node.config.uplink.shared_lake=false": False,
        }.items():
            with self.subTest(value):
                objects = self.call("helm", "template", CHART, IMAGE, f"--set={value}").stdout
                self.assertEqual("shared_lake = true" in objects, is_shared)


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
        (self.dir / "deploy").symlink_to(ROOT / "deploy")
        self.published = 0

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
            "--controllers=statefulset,endpointslice,disruption,garbagecollector,persistentvolume-binder",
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

    def follow_the_manual(self, heading="Install", changes=None):
        """Runs the commands under a heading of docs/operate/deploy.md. They may wait for pods."""
        manual = (ROOT / "docs/operate/deploy.md").read_text()
        script = re.search(rf"### {heading}\n.*?```sh\n(.*?)```", manual, re.DOTALL)[1]
        script = replaced(script.replace("kubectl create namespace verge\n", ""), changes or {})
        with ThreadPoolExecutor() as pool:
            running = pool.submit(self.call, "bash", "-euc", script)
            self.until("the commands end", running.done)
        return running.result().stdout

    def helm_upgrade(self, *arguments):
        return self.call("helm", "upgrade", "verge", CHART, IMAGE, *arguments).stdout

    def ctl(self, pod, *arguments, **options):
        return self.kubelet.pods[pod].exec("verge", "ctl", *arguments, **options)

    def until_rolled_out(self, nodes, clouds=CLOUDS):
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
            return linked == {it: f"{self.kubelet.pods[it].address}:7883" for it in nodes + clouds}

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
        self.assertIn(" ".join(NODES + CLOUDS), self.follow_the_manual())
        self.until_rolled_out(NODES)
        self.check_objects()
        self.check_defaults_are_closed()
        self.until(
            "grants and confinement are enforced",
            lambda: json.loads(self.ctl("verge-2", "confinement", "--json").stdout)["gaps"] == [],
        )

        # A message crosses the mesh, and another one waits in a session during the upgrade.
        # verge-2 is no issuer, but the admin Service leads to it too.
        self.ctl("verge-2", "users", "set", "alice", stdin="password of alice\n")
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
            [it for it in self.kubelet.stopped if it[0] in NODES], [(it, 0) for it in NODES[::-1]]
        )
        self.assertEqual(
            [it for it in self.kubelet.stopped if it[0] in CLOUDS], [(it, 0) for it in CLOUDS[::-1]]
        )
        self.assertEqual(self.client("sub", "verge-2", *inbox, *ONE_MESSAGE).stdout, "second\n")
        self.check_options()

        # Scaling down drains the last pod into the others, and restarts none.
        self.client("pub", "verge-1", *alice, "-t", "clients/alice/inbox", "-m", "fourth")
        self.kubelet.stopped.clear()
        self.helm_upgrade("-f", UPGRADE, "--set=node.replicas=2")
        self.until_rolled_out(NODES[:2])
        self.assertEqual(self.kubelet.stopped, [("verge-2", 0)])
        self.assertEqual(self.client("sub", "verge-0", *inbox, *ONE_MESSAGE).stdout, "fourth\n")

        # Scaling up signs the new pod's grant, and restarts none either.
        self.ctl("verge-0", "grants", "delete", "verge-2")
        self.helm_upgrade("-f", UPGRADE)
        self.until_rolled_out(NODES)
        self.assertEqual(self.kubelet.stopped, [("verge-2", 0)])

        self.check_other_shapes()
        self.call("helm", "uninstall", "verge")
        self.assertEqual(self.get("statefulsets,services")["items"], [])
        self.assertEqual(len(self.get("persistentvolumeclaims")["items"]), 4)

    def test_certificates_of_cert_manager_link_and_renew_without_a_restart(self):
        values = f"{ONE_NODE},cloud.replicas=1,mesh.certManager.issuerName=mesh-ca"
        changes = {
            "--from-file=mesh ": "--from-file=mesh-ca/ca.pem ",
            "helm install": f"helm install {values}",
        }
        self.assertIn("verge-mesh: ca.pem, crl.pem\n", self.follow_the_manual(changes=changes))
        self.until_rolled_out(NODES[:1], [CLOUD])
        self.check_rows_arrive_once()

        def certificates():
            series = r'verge_certificate_expiry\w+{.*setting="(?:mesh|tls)\.cert".*}'
            return {it for pod in self.kubelet.pods for it in re.findall(series, self.metrics(pod))}

        old = certificates()
        self.assertEqual(len(old), 3)
        for pod in self.kubelet.pods.values():
            pod.issued = None
        cert, key = self.issue("client-ca", "server", "mqtt.example.com")
        self.kubectl("delete", "secret", "verge-tls")
        self.secret("verge-tls", [f"tls.crt={cert}", f"tls.key={key}"])
        self.until("the new certificates are in use", lambda: len(certificates() - old) == 3)
        self.check_rows_arrive_once()
        self.assertEqual(self.kubelet.stopped, [])

    def test_a_cloud_pod_takes_over_from_a_killed_one(self):
        self.follow_the_manual(changes={"helm install": f"helm install {ONE_NODE}"})
        self.until_rolled_out(NODES[:1])
        self.check_rows_arrive_once()
        self.check_takeover()
        self.check_upgrade_is_refused("--set=cloud.storage.existingClaim=a", "verge-lake to a")
        self.check_reinstall(CLOUDS)
        self.assertEqual(self.names("pvc"), ["data-verge-0", "verge-lake"])

    def test_a_release_with_one_cloud_pod_keeps_its_lake(self):
        chart = f"{self.released_chart()} {ONE_NODE}"
        self.follow_the_manual(changes={" verge-cloud-1": "", "deploy/helm/verge": chart})
        self.until_rolled_out(NODES[:1], [CLOUD])
        self.check_rows_arrive_once()
        self.check_rendered_upgrade()

        for values, limit in (("--reuse-values", "2Gi"), (ONE_NODE, "6Gi")):
            notes = self.helm_upgrade(values)
            self.assertIn("has one pod", notes)
            self.assertEqual("a query can end" in notes, limit == "2Gi")
            self.until_rolled_out(NODES[:1], [CLOUD])
            [container] = self.get("pod", CLOUD)["spec"]["containers"]
            self.assertEqual(container["resources"]["limits"]["memory"], limit)
            self.check_rows_arrive_once()
        self.check_upgrade_is_refused("--set=cloud.replicas=2", "Add the second pod")
        self.check_reinstall([CLOUD])

        # There is no `kubectl exec`, so its command runs on the pod's volume from outside.
        volume = self.kubelet.dir / f"data-{CLOUD}"
        outside = {f"kubectl -n verge exec {CLOUD} -- ": "", "/var/lib/verge": volume}
        self.follow_the_manual("Add the second pod", outside)
        self.until_rolled_out(NODES[:1])
        self.check_rows_arrive_once()
        self.check_takeover()
        self.check_upgrade_is_refused(ONE_NODE, "from data-verge-cloud-0")
        self.assertEqual(self.names("pvc"), ["data-verge-0", "data-verge-cloud-0"])

    def test_a_release_with_a_bucket_gets_a_second_pod_only_on_request(self):
        self.kubelet = None
        self.call("helm", "install", "verge", self.released_chart(), IMAGE, BUCKET)
        self.until("the pod exists", lambda: CLOUD in self.names("pods"))
        self.assertIn("has one pod", self.helm_upgrade(BUCKET))
        self.helm_upgrade(BUCKET, "--set=cloud.replicas=2")
        self.until("the second pod exists", lambda: CLOUDS[1] in self.names("pods"))
        self.assertNotIn("has one pod", self.helm_upgrade(BUCKET))

    def test_the_scheduler_places_cloud_pods_by_their_lake(self):
        self.kubelet = None
        room = {"cpu": "64", "memory": "256Gi", "pods": "100"}
        for host in ("a", "b"):
            metadata = {"name": host, "labels": {"kubernetes.io/hostname": host}}
            self.api("/api/v1/nodes", "POST", {"metadata": metadata, "status": {"capacity": room}})
            self.api(f"/api/v1/nodes/{host}", "PATCH", {"spec": {"taints": None}})
        for number in range(7):
            spec = {
                "capacity": {"storage": "100Gi"},
                "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
                "hostPath": {"path": str(self.dir / "unused")},
            }
            volume = {"metadata": {"name": f"volume-{number}"}, "spec": spec}
            self.api("/api/v1/persistentvolumes", "POST", volume)
        options = ("--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0")
        self.start("scheduler", "kube-scheduler", *options)

        def hosts(pods):
            placed = {
                it["metadata"]["name"]: it["spec"].get("nodeName")
                for it in self.get("pods")["items"]
            }
            return all(map(placed.get, pods)) and set(map(placed.get, pods))

        def evict(pod):
            eviction = {
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": {"name": pod},
                "deleteOptions": {"gracePeriodSeconds": 0},
            }
            return self.api(f"/api/v1/namespaces/verge/pods/{pod}/eviction", "POST", eviction)

        def install(name, *values):
            self.call("helm", "install", name, CHART, IMAGE, ONE_NODE, *values)
            pods = [f"{name}-cloud-0", f"{name}-cloud-1"]
            self.until("the pods are placed", lambda: hosts(pods))
            ready = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
            for pod in pods:
                self.api(f"/api/v1/namespaces/verge/pods/{pod}/status", "PATCH", {"status": ready})
            self.until(
                "the budget counts both",
                lambda: self.get("pdb", f"{name}-cloud")["status"]["currentHealthy"] == 2,
            )
            return pods

        many = "--set=cloud.storage.accessMode=ReadWriteMany"
        for pods in (install("verge-many", many), install("verge-bucket", BUCKET)):
            self.assertEqual(hosts(pods), {"a", "b"})
            evict(pods[0])
            with self.assertRaisesRegex(OSError, "429"):
                evict(pods[1])

        [host] = hosts(install("verge"))
        self.kubectl("cordon", host)
        for pod in CLOUDS:
            self.until("the pod is evicted", lambda pod=pod: evict(pod))
        self.until("both pods have moved", lambda: hosts(CLOUDS) == {"a", "b"} - {host})

    def names(self, kind):
        return sorted(it["metadata"]["name"] for it in self.get(kind)["items"])

    def released_chart(self):
        git = ("git", "-c", f"safe.directory={ROOT}", "-C", ROOT)
        archive = self.dir / "released.tgz"
        self.call(*git, "archive", "-o", archive, f"{RELEASED}:deploy/helm", "verge")
        return archive

    def publish_rows(self):
        if not self.published:
            self.ctl("verge-0", "users", "set", "alice", stdin="password of alice\n")
        alice = ("-u", "alice", "-P", "password of alice")
        for _ in range(10):
            self.client("pub", "verge-0", *alice, "-t", "clients/alice/a", "-m", self.published)
            self.published += 1

    def check_rows_arrive_once(self, pod=CLOUD):
        """Publishes more rows, and expects all of this test in the lake that `pod` sees."""
        self.publish_rows()
        query = ("query", "SELECT json FROM messages", "--lake=/var/lib/verge/lake", "--format=csv")

        def rows():
            lines = self.kubelet.pods[pod].exec("verge-cloud", *query, check=False).stdout.split()
            return sorted(map(int, lines[1:]))

        self.until("the last row arrives", lambda: self.published - 1 in rows())
        self.assertEqual(rows(), list(range(self.published)))

    def metrics(self, pod):
        return http(f"http://{self.kubelet.pods[pod].address}:9090/metrics")

    def check_takeover(self):
        def sole_holder(pods):
            held = 'verge_cloud_lease_held{lease="lake"} 1'
            holders = [it for it in pods if held in self.metrics(it)]
            return len(holders) == 1 and holders[0]

        # The kill comes before the last of these rows is due for a commit.
        self.publish_rows()
        holder = self.until("one pod holds the lease", lambda: sole_holder(CLOUDS))
        self.kubelet.crash(holder)
        [other] = set(CLOUDS) - {holder}
        self.check_rows_arrive_once(other)
        self.assertEqual(sole_holder([other]), other)
        self.until(
            "no row waits for the killed pod",
            lambda: "verge_uplink_rows 0" in self.metrics("verge-0").splitlines(),
        )

        self.kubectl("delete", "pod", holder, "--wait=false")
        self.until("the pod is replaced", lambda: holder in self.servers)
        self.until_rolled_out(NODES[:1])
        self.check_rows_arrive_once(holder)
        self.until("one pod holds the lease", lambda: sole_holder(CLOUDS))

    def check_upgrade_is_refused(self, values, reason):
        done = self.call("helm", "upgrade", "verge", CHART, IMAGE, values, check=False)
        self.assertNotEqual(done.returncode, 0)
        self.assertIn(reason, done.stderr)

    def check_reinstall(self, clouds):
        self.call("helm", "uninstall", "verge")
        self.until("the pods are gone", lambda: not self.kubelet.pods)
        self.call("helm", "install", "verge", CHART, IMAGE, ONE_NODE)
        self.until_rolled_out(NODES[:1], clouds)
        self.check_rows_arrive_once()

    def check_rendered_upgrade(self):
        """`helm template` cannot see the pod's claim, so the API server must refuse a new lake."""
        template = ("helm", "template", "verge", CHART, IMAGE, ONE_NODE)
        default = self.call(*template).stdout
        per_pod = self.call(*template, "--set=cloud.storage.perPod=true").stdout
        for mode in ((), ("--server-side", "--force-conflicts")):
            apply = ("kubectl", "apply", "--dry-run=server", *mode, "-f", "-")
            refused = self.call(*apply, stdin=default, check=False)
            self.assertRegex(refused.stderr, '"verge-cloud" is invalid.*updates to statefulset')
            self.call(*apply, stdin=per_pod)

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
            self.assertEqual(keys, {"mesh.key"} if name in CLOUDS else {"mesh.key", "tls.key"})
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
        self.write_secret("monitoring")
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
            key = (self.dir / "admin.secret").read_text().strip()
            headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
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
