"""The agent runs a request in the network namespace that has a pod's address."""

import json

SCRIPT = """
    import json
    from meshproof.probes.agent.run import run

    subprocess.run("mount -t proc proc /proc", shell=True, check=True)
    pod = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec cat"], stdin=-1, stdout=-1)
    pod.stdout.readline()
    subprocess.run(
        f"ip link add node-end mtu 1200 type veth peer eth0 mtu 1450 netns {{pod.pid}} && ip link set node-end up && "
        "ip address add 10.0.0.1/24 dev node-end && "
        f"nsenter -n -t {{pod.pid}} sh -c 'ip address add 10.0.0.20/24 dev eth0 && ip link set eth0 up'",
        shell=True,
        check=True,
    )
    index = socket.if_nametoindex("node-end")
    request = {{"deadline": 10, "enter": "{address}", "operations": [{{"op": "link_mtus", "address": "10.0.0.9"}}]}}
    print(json.dumps([index, run(request)]))
"""


def test_operations_run_in_the_pod(contained):
    index, response = json.loads(contained(SCRIPT.format(address="10.0.0.20")))
    (result,) = response["operations"]
    assert (result["interface_mtu"], result["peers"]) == (1450, [index])


def test_nothing_runs_on_the_node_instead(contained):
    for address in ("10.0.0.2", "10.0.0.1"):  # a prefix of the pod's address, and the node's own
        _, response = json.loads(contained(SCRIPT.format(address=address)))
        error = f"no process on the node has a network namespace with the address {address}"
        assert response == {"control_failure": error, "operations": [{"error": error}]}
