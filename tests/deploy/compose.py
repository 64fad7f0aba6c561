#!/usr/bin/env python3
"""Runs the services of the Compose file as an engine would, and uses their mesh.

Each gets a network namespace on one bridge, its name in /etc/hosts, the image as a read-only root, its
mounts, and the image's user. container.sh starts this in mount and network namespaces of its own.

Usage: compose.py WORK_DIR IMAGE_ROOT    (WORK_DIR has compose.json, image.json and deploy/)
"""

import http.client
import json
import os
import shlex
import ssl
import subprocess
import sys
import time
from pathlib import Path

WORK, ROOT = map(Path, sys.argv[1:])
SERVICES = json.loads((WORK / "compose.json").read_text())["services"]
MEMBERS = [name for name in SERVICES if name != "grants"]
IMAGE = json.loads((WORK / "image.json").read_text())["OCIv1"]["config"]
ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate(SERVICES, 2)}
CLIENTS = WORK / "deploy/compose/secrets/clients"


def sh(script):
    subprocess.run(["sh", "-ec", script], check=True)


def make_containers():
    hosts = WORK / "hosts"
    hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{ip} {name}\n" for name, ip in ADDRESSES.items()))
    hosts.chmod(0o644)
    sh(f"""
        mount -t tmpfs tmpfs /run
        mount --bind {hosts} /etc/hosts
        touch {ROOT}/etc/hosts
        ip link set lo up
        ip link add mesh up type bridge
        ip address add 192.0.2.1/24 dev mesh""")
    for name, service in SERVICES.items():
        root = WORK / "roots" / name
        sh(f"""
            ip netns add {name}
            ip link add {name} up master mesh type veth peer name eth0 netns {name}
            ip -n {name} address add {ADDRESSES[name]}/24 dev eth0
            ip -n {name} link set eth0 up
            ip -n {name} link set lo up
            mkdir -p {root}
            mount --bind {ROOT} {root}
            mount --bind {hosts} {root}/etc/hosts
            mount -t proc proc {root}/proc
            mount --rbind /dev {root}/dev""")
        for target in service["tmpfs"]:
            sh(f"mount -t tmpfs tmpfs {root}{target}")
        for volume in service["volumes"]:
            source, target = volume["source"], volume["target"]
            if volume["type"] == "volume":
                # A new volume starts as a copy of the image's directory, with its owner.
                source = WORK / f"volume-{source}"
                sh(f"cp -a {ROOT}{target} {source}")
            mode = "ro" if volume.get("read_only") else "rw"
            sh(f"mkdir -p {root}{target}; mount --bind -o {mode} {shlex.quote(str(source))} {root}{target}")
        sh(f"mount -o remount,bind,ro {root}")


def inside(name, command):
    variables = [f"{key}={value}" for key, value in SERVICES[name]["environment"].items()]
    return [
        *("nsenter", f"--net=/run/netns/{name}", "chroot", f"--userspec={IMAGE['User']}", "--groups="),
        *(str(WORK / "roots" / name), "env", "-i", "-C", IMAGE["WorkingDir"], "PATH=/usr/bin", *variables, *command),
    ]


def start(name):
    service = SERVICES[name]
    command = (service.get("entrypoint") or IMAGE["Entrypoint"]) + service["command"]
    with open(WORK / f"{name}.log", "a") as log:
        return subprocess.Popen(inside(name, command), stdout=log, stderr=log)


def run(command):
    return subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)


def output(command):
    result = run(command)
    assert result.returncode == 0, result
    return result.stdout


def eventually(command, wanted=lambda _: True):
    deadline = time.monotonic() + 60
    while (result := run(command)).returncode != 0 or not wanted(result.stdout):
        assert time.monotonic() < deadline, result
        time.sleep(0.5)


def client(verb, node, name, *arguments):
    identity = ["--cert", CLIENTS / f"{name}.pem", "--key", CLIENTS / f"{name}.key"] if name else []
    url = f"tls://{node}:{SERVICES[node]['ports'][0]['target']}"
    return [ROOT / "usr/bin/verge", verb, "--url", url, "--ca", CLIENTS / "ca.pem", "-q", "1", *identity, *arguments]


def api(node, path, body):
    """Posts to a node's admin API, and returns the status and the answer."""
    key = (CLIENTS.parent / node / "admin.secret").read_text().strip()
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    context = ssl.create_default_context(cafile=CLIENTS / "ca.pem")
    connection = http.client.HTTPSConnection(node, 18083, context=context, timeout=60)
    connection.request("POST", f"/api/v1/{path}", json.dumps(body), headers)
    response = connection.getresponse()
    return response.status, json.load(response)


def has_no_gap_but_areas(text):
    return all("--area" in gap for gap in json.loads(text)["gaps"])


def use_the_mesh(running):
    for name in ("regional-1", "grants", "rsu-1", "rsu-2", "cloud-1"):
        assert set(SERVICES[name].get("depends_on", [])) <= set(running)
        running[name] = start(name)
        if name in MEMBERS:
            eventually(inside(name, SERVICES[name]["healthcheck"]["test"][1:]))
        else:
            assert running[name].wait(60) == 0
    for name in ("regional-1", "rsu-1", "rsu-2"):
        eventually(inside(name, ["verge", "ctl", "nodes"]), lambda text: text.count("alive") == len(MEMBERS))

    # The units are confined. The file does not say where they stand.
    confinement = json.loads(output(inside("regional-1", ["verge", "ctl", "confinement", "--json"])))
    assert confinement["confinement"]["mode"] == "enforce", confinement
    eventually(inside("regional-1", ["verge", "ctl", "confinement", "--json"]), has_no_gap_but_areas)

    # Nothing is open to a stranger, and no vehicle may command another.
    assert run(client("pub", "rsu-1", None, "-t", "fleet/v2x/cam/x", "-n")).returncode != 0
    assert run(client("pub", "rsu-1", "car-2", "-t", "fleet/command/car-1", "-n")).returncode != 0
    shared = ("-t", "$share/office/fleet/v2x/denm/#", "-W", "1")
    assert run(client("sub", "regional-1", "car-2", *shared)).returncode != 0
    output(client("sub", "regional-1", "fleet-operator", *shared))
    for name in MEMBERS:
        assert run(inside(name, ["env", "-u", "VERGE_API_KEY_FILE", "verge", "ctl", "nodes"])).returncode != 0

    output(client("pub", "rsu-1", "car-1", "-t", "fleet/v2x/cam/car-1", "-m", '{"speed":13.9}'))
    query = ["verge-cloud", "query", "SELECT speed FROM messages", "--lake", "/var/lib/verge/lake"]
    eventually(inside("cloud-1", query), lambda text: "13.9" in text)

    # The dashboard's node may query the lake and send commands; a roadside unit may not query.
    status, answer = api("regional-1", "query", {"sql": query[2]})
    assert status == 200 and answer["rows"] == [{"speed": 13.9}], answer
    assert api("rsu-1", "query", {"sql": query[2]})[0] == 403
    assert api("regional-1", "publish", {"topic": "fleet/command/car-2", "payload": "", "qos": 1})[0] in (200, 202)

    # A stop hands the node's sessions over.
    session = ["-i", "car-1", "-c", "-t", "fleet/command/car-1/#"]
    output(client("sub", "rsu-1", "car-1", *session, "-W", "1"))
    output(client("pub", "regional-1", "fleet-operator", "-t", "fleet/command/car-1", "-m", "return"))
    running["rsu-1"].terminate()
    assert running["rsu-1"].wait(30) == 0
    assert output(client("sub", "rsu-2", "car-1", *session, "-C", "1", "-W", "30")) == "return\n"


def main():
    for service in SERVICES.values():
        assert service["read_only"] and service["cap_drop"] == ["ALL"] and "user" not in service
        assert all(port["host_ip"] == "127.0.0.1" for port in service.get("ports", []))
    assert os.readlink("/proc/self/ns/mnt") != os.readlink(f"/proc/{os.getppid()}/ns/mnt"), "run container.sh"
    make_containers()
    running = {}
    try:
        use_the_mesh(running)
    except BaseException:
        for name in running:
            print(f"-- {name}", (WORK / f"{name}.log").read_text(), sep="\n", file=sys.stderr)
        raise
    finally:
        for process in running.values():
            process.kill()
            process.wait()


if __name__ == "__main__":
    main()
