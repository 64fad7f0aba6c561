"""Stands in for the scheduler, the kubelet, the cluster's DNS and cert-manager's csi-driver.

It reads each Pod from the API server, and runs its command with its environment, volumes, account and
probes, in its own network and on a read-only root that has only the programs, sh, sleep and the C library.
It enforces no resource limit, seccomp profile or network policy.
"""

import base64
import ipaddress
import itertools
import os
import re
import shlex
import time
from pathlib import Path

from monitoring_harness import http

HOST = "worker"
NETWORK = ipaddress.ip_network("10.244.0.0/24")


class Kubelet:
    def __init__(self, site, namespace):
        self.site, self.namespace = site, namespace
        self.dir = site.dir / "kubelet"
        self.dir.mkdir()
        self.hosts = self.dir / "hosts"
        self.hosts.touch()
        self.pods, self.secrets, self.config_maps = {}, {}, {}
        # Of every pod that was stopped: its name and exit status.
        self.stopped = []
        gateway, *addresses = NETWORK.hosts()
        # A new pod never gets its predecessor's address.
        self.addresses = iter(addresses)
        site.call("ip", "link", "add", "pods", "type", "bridge")
        site.addCleanup(site.call, "ip", "link", "delete", "pods")
        site.call("ip", "address", "add", f"{gateway}/{NETWORK.prefixlen}", "dev", "pods")
        site.call("ip", "link", "set", "pods", "up")
        site.api("/api/v1/nodes", "POST", {"metadata": {"name": HOST}})

    def path(self, rest):
        return f"/api/v1/namespaces/{self.namespace}/{rest}"

    def files_of(self, kind, decode):
        """The content of each Secret or ConfigMap, except Helm's own."""
        objects = self.site.api(self.path(f"{kind}?labelSelector=owner!=helm"))["items"]
        return {
            it["metadata"]["name"]: {key: decode(value) for key, value in it["data"].items()}
            for it in objects
        }

    def step(self):
        """Brings processes, volumes and names in line with the API server, once."""
        specs = self.site.api(self.path("pods"))["items"]
        self.secrets = self.files_of("secrets", base64.b64decode)
        self.config_maps = self.files_of("configmaps", str.encode)
        for spec in specs:
            name = spec["metadata"]["name"]
            if name not in self.pods:
                binding = {"metadata": {"name": name}, "target": {"name": HOST}}
                self.site.api(self.path(f"pods/{name}/binding"), "POST", binding)
                self.pods[name] = Pod(self, spec, next(self.addresses))
            pod = self.pods[name]
            if "deletionTimestamp" not in spec["metadata"]:
                pod.keep()
            elif (status := pod.stop()) is not None:
                self.stopped.append((name, status))
                for sidecar in pod.sidecars:
                    self.site.kill(sidecar)
                del self.pods[name]
                self.site.api(self.path(f"pods/{name}?gracePeriodSeconds=0"), "DELETE")
        self.publish_names()

    def crash(self, name):
        """Kills a pod's process. It stays down until the pod is deleted."""
        self.site.kill(name)
        # Nothing answers at its address any more, so a probe would only wait.
        self.pods[name].passes = lambda _probe: False

    def publish_names(self):
        """Writes the records of headless services to the pods' /etc/hosts."""
        lines = ["127.0.0.1 localhost"]
        slices = f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices"
        for it in self.site.api(f"{slices}?labelSelector=service.kubernetes.io/headless")["items"]:
            service = it["metadata"]["labels"]["kubernetes.io/service-name"]
            name = f"{service}.{self.namespace}.svc.cluster.local"
            for endpoint in it.get("endpoints") or []:
                if endpoint["conditions"]["ready"]:
                    address = endpoint["addresses"][0]
                    lines += [f"{address} {name}", f"{address} {endpoint['hostname']}.{name}"]
        text = "\n".join(lines) + "\n"
        if text != self.hosts.read_text():
            self.hosts.write_text(text)


class Pod:
    def __init__(self, kubelet, pod, address):
        self.kubelet, self.site, self.address = kubelet, kubelet.site, str(address)
        self.name, self.spec = pod["metadata"]["name"], pod["spec"]
        self.uid = pod["metadata"]["uid"]
        [self.container] = self.spec["containers"]
        self.sidecars = {f"{self.name}-{it['name']}": it for it in self.spec.get("initContainers", [])}
        self.account = self.spec["securityContext"]
        self.dir = kubelet.dir / self.uid
        self.dir.mkdir()
        self.projected, self.versions = {}, itertools.count()
        self.is_ready = self.stopping_since = self.got_sigterm = None
        self.env = self.environment(self.container)
        self.issued = None
        self.project_volumes()
        self.start()

    def environment(self, container):
        env = {"PATH": "/usr/bin", "HOSTNAME": self.name}
        for source in container.get("envFrom", []):
            secret = self.kubelet.secrets[source["secretRef"]["name"]]
            env |= {key: value.decode() for key, value in secret.items()}
        for variable in container["env"]:
            if "value" in variable:
                env[variable["name"]] = variable["value"]
            else:
                field = variable["valueFrom"]["fieldRef"]["fieldPath"]
                env[variable["name"]] = {"metadata.name": self.name}[field]
        return env

    def expand(self, text):
        return re.sub(r"\$\((\w+)\)", lambda name: self.env[name[1]], text)

    def project_volumes(self):
        """Writes each Secret and ConfigMap as the kubelet does: links into a directory that is swapped."""
        for volume in self.spec["volumes"]:
            if source := volume.get("secret"):
                files = self.kubelet.secrets[source["secretName"]]
            elif source := volume.get("configMap"):
                files = self.kubelet.config_maps[source["name"]]
            elif csi := volume.get("csi"):
                files = self.issued = self.issued or self.issue(csi["volumeAttributes"])
                source = {"defaultMode": 0o440}
            else:
                continue
            if "items" in source:
                files = {item["path"]: files[item["key"]] for item in source["items"]}
            if self.projected.get(volume["name"]) == files:
                continue
            self.projected[volume["name"]] = files
            folder = self.dir / volume["name"]
            version = folder / f"..{next(self.versions)}"
            version.mkdir(parents=True)
            for name, content in files.items():
                (version / name).write_bytes(content)
                (version / name).chmod(source["defaultMode"])
                os.chown(version / name, 0, self.account["fsGroup"])
                if not (folder / name).is_symlink():
                    (folder / name).symlink_to(f"..data/{name}")
            (folder / "..next").symlink_to(version.name)
            (folder / "..next").replace(folder / "..data")

    def issue(self, attributes):
        """The files of cert-manager's csi-driver. The issuer's name is the directory of a CA."""
        asked = {
            key.removeprefix("csi.cert-manager.io/"): value.replace("${POD_NAME}", self.name)
            for key, value in attributes.items()
        }
        assert asked["fs-group"] == str(self.account["fsGroup"])
        names = ",".join(f"DNS:{it}" for it in asked["dns-names"].split(","))
        usages = ",".join(f"{it}Auth" for it in re.findall(r"(\w+) auth", asked["key-usages"]))
        ca = asked["issuer-name"]
        self.site.call(
            *("openssl", "req", "-newkey", "rsa:2048", "-noenc", "-days", "90"),
            *("-CA", f"{ca}/ca.pem", "-CAkey", f"{ca}/ca.key", "-subj", f"/CN={asked['common-name']}"),
            *("-addext", f"subjectAltName={names}", "-addext", f"extendedKeyUsage={usages}"),
            *("-addext", "basicConstraints=critical,CA:FALSE"),
            *("-out", self.dir / "tls.crt", "-keyout", self.dir / "tls.key"),
        )
        return {name: (self.dir / name).read_bytes() for name in ("tls.crt", "tls.key")}

    def source_of(self, mount):
        volume = next(it for it in self.spec["volumes"] if it["name"] == mount["name"])
        folder = self.dir / volume["name"]
        if claim := volume.get("persistentVolumeClaim"):
            folder = self.kubelet.dir / claim["claimName"]
        if not folder.exists():
            folder.mkdir()
            os.chown(folder, 0, self.account["fsGroup"])
            folder.chmod(0o2770)
        return (folder / self.expand(mount.get("subPathExpr", ""))).resolve(strict=True)

    def start(self):
        link = f"pod{self.uid[:8]}"
        network = [
            # Process 1 is the test, whose network has the bridge.
            ["ip", "link", "add", "eth0", "type", "veth", "peer", "name", link, "netns", "1"],
            ["nsenter", "--target=1", "--net", "ip", "link", "set", link, "master", "pods", "up"],
            ["ip", "address", "add", f"{self.address}/{NETWORK.prefixlen}", "dev", "eth0"],
            ["ip", "link", "set", "eth0", "up"],
            ["ip", "link", "set", "lo", "up"],
        ]
        script = self.script(self.container, self.dir / "root", network)
        self.site.start(self.name, "unshare", "--net", "--mount", "sh", "-ec", script)
        self.process = self.site.servers[self.name]
        own_network = f"/proc/{self.process.pid}/ns/net"
        while os.readlink(own_network) == os.readlink("/proc/self/ns/net"):
            time.sleep(0.01)
        for name, container in self.sidecars.items():
            script = self.script(container, self.dir / name, [])
            self.site.start(name, "nsenter", f"--net={own_network}", "unshare", "--mount", "sh", "-ec", script)

    def script(self, container, root, steps):
        (root / "etc").mkdir(parents=True)
        (root / "etc/nsswitch.conf").write_text("hosts: files\n")
        (root / "etc/host.conf").write_text("multi on\n")
        binds = [(Path(it), it, "ro") for it in ("/lib", "/lib64", "/usr/lib") if Path(it).exists()]
        binds += [(Path(it), it, "rw") for it in ("/proc", "/dev/null", "/dev/urandom")]
        binds += [
            (Path(os.environ["BIN_DIR"], it), f"/usr/bin/{it}", "ro")
            for it in ("verge", "verge-cloud")
        ]
        binds += [(Path("/bin/sh"), "/bin/sh", "ro"), (Path("/bin/sleep"), "/usr/bin/sleep", "ro")]
        binds += [(self.kubelet.hosts, "/etc/hosts", "ro")]
        for mount in container["volumeMounts"]:
            binds += [
                (self.source_of(mount), mount["mountPath"], "ro" if mount.get("readOnly") else "rw")
            ]
        steps += [["mount", "--bind", "-o", "ro", root, root]]
        for source, path, mode in binds:
            target = root / path.lstrip("/")
            (target if source.is_dir() else target.parent).mkdir(parents=True, exist_ok=True)
            if not source.is_dir():
                target.touch()
            steps += [["mount", "--bind", "-o", mode, source, target]]
        command = [self.expand(word) for word in container["command"] + container.get("args", [])]
        steps += [["exec", *self.confined(root, command, self.environment(container))]]
        return "\n".join(shlex.join(map(str, step)) for step in steps)

    def confined(self, root, command, env):
        account = self.account
        return [
            *("setpriv", "--no-new-privs", "env", "-i"),
            *(f"{key}={value}" for key, value in env.items()),
            *("/usr/sbin/chroot", f"--userspec=+{account['runAsUser']}:+{account['runAsGroup']}"),
            *(f"--groups=+{account['fsGroup']}", root, *command),
        ]

    def exec(self, *command, **options):
        """Like `kubectl exec`."""
        inside = ("nsenter", f"--target={self.process.pid}", "--net", "--mount")
        return self.site.call(*inside, *self.confined(self.dir / "root", command, self.env), **options)

    def passes(self, probe):
        get = self.container[probe]["httpGet"]
        port = next(
            it["containerPort"] for it in self.container["ports"] if it["name"] == get["port"]
        )
        try:
            http(f"http://{self.address}:{port}{get['path']}")
        except OSError:
            return False
        return True

    def keep(self):
        self.project_volumes()
        is_ready = all(map(self.passes, ("startupProbe", "livenessProbe", "readinessProbe")))
        if is_ready != self.is_ready:
            self.is_ready = is_ready
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            status = {"phase": "Running", "podIP": self.address, "conditions": [ready]}
            self.site.api(
                self.kubelet.path(f"pods/{self.name}/status"), "PATCH", {"status": status}
            )

    def stop(self):
        """Takes the next step of a termination, and returns the exit status once there is one."""
        self.is_ready = False
        self.stopping_since = self.stopping_since or time.monotonic()
        self.site.servers.pop(self.name, None)
        waited = time.monotonic() - self.stopping_since
        hook = self.container.get("lifecycle", {}).get("preStop")
        if waited > self.spec["terminationGracePeriodSeconds"]:
            self.process.kill()
        elif not self.got_sigterm and waited >= (hook["sleep"]["seconds"] if hook else 0):
            self.got_sigterm = True
            self.process.terminate()
        return self.process.poll()
