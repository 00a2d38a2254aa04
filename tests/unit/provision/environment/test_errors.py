"""Each error in an environment file is reported once, with its line, its value and the expected value."""
# ruff: noqa: E501 - one case per line reads best as a table

import os
from dataclasses import dataclass
from pathlib import Path

import pytest

from meshproof.provision.environment.errors import EnvironmentFileError
from meshproof.provision.environment.file import load_environment
from tests.cases.harness import plan_of

VALID = """\
name: prod
profile: aws-calico
kubeconfig: kubeconfig
cni:
  kind: calico-bgp
  encapsulation: ipip
regions:
  - name: us-east-1
    network: 10.0.0.0/16
    node_cidr: 10.0.1.0/24
    pod_cidr: 192.168.0.0/18
    service_cidr: 172.20.0.0/16
    dns_address: 172.20.0.10
    node_count: 4
    block_size: 26
    as_number: 64512
    cluster_id: 244.0.0.1
    route_reflectors: {label: route-reflector=true}
  - name: us-east-2
    context: us-east-2
    network: 10.1.0.0/16
    node_cidr: 10.1.1.0/24
    pod_cidr: 192.168.64.0/18
    service_cidr: 172.21.0.0/16
    node_count: 4
    as_number: 64513
    cluster_id: 244.0.0.2
underlay:
  cloud: aws
  path_mtu: 1500
  administrators: [198.51.100.20/32]
  open_ports: [22, 6443, 30000-32767]
outside:
  command: [ssh, probe@vantage.example]
  address: 198.51.100.66
ssh:
  user: ubuntu
  jump: ubuntu@bastion.example
dns:
  external_name: www.example.net
bulk_bytes: 4000000
database:
  namespaces:
    us-east-1: crdb
  replicas: 3
  cpu: 2
  memory: 8Gi
  storage: 50Gi
  node_secret: cockroachdb.node
  access:
    user: root
    ca_file: ca.crt
    certificate: client.root.crt
    key: client.root.key
    addresses:
      us-east-1: db-east.example:26257
  ports: [26257, 8080]
policy:
  roles:
    database: app=cockroachdb
    client: app=client
  allow:
    - {from: client, to: database, ports: [26257]}
    - {from: database, to: database, ports: [26257, 8080], same_region: true}
budgets:
  convergence: 30s
  throughput_ratio: 0.8
egress:
  address: 198.51.100.10
  port: 80
probes:
  image: python:3.12-slim
  pull_secret: registry
"""

KUBECONFIG = """\
apiVersion: v1
kind: Config
clusters:
  - {name: a, cluster: {server: "https://a.example:6443"}}
  - {name: b, cluster: {server: "https://b.example:6443"}}
  - {name: b-again, cluster: {server: "https://B.example:6443/"}}
  - {name: insecure, cluster: {server: "https://c.example:6443", insecure-skip-tls-verify: true}}
contexts:
  - {name: us-east-1, context: {cluster: a, user: u}}
  - {name: us-east-2, context: {cluster: b, user: u}}
  - {name: prod-east, context: {cluster: b-again, user: u}}
  - {name: same-as-a, context: {cluster: a, user: u}}
  - {name: lost, context: {cluster: nowhere, user: u}}
  - {name: unverified, context: {cluster: insecure, user: u}}
"""

CILIUM = (
    VALID.replace("calico-bgp", "cilium-clustermesh")
    .replace("profile: aws-calico", "profile: azure-cilium")
    .replace("encapsulation: ipip", "encapsulation: vxlan")
    .replace("  cloud: aws\n", "")
    .replace("    as_number: 64512\n", "")
    .replace("    as_number: 64513\n", "")
    .replace("    route_reflectors: {label: route-reflector=true}\n", "")
    .replace("cluster_id: 244.0.0.1", "cluster_id: 1")
    .replace("cluster_id: 244.0.0.2", "cluster_id: 2")
)

AZURE_CALICO = (
    VALID.replace("profile: aws-calico", "profile: custom")
    .replace("cloud: aws", "cloud: azure")
    .replace("ipip", "vxlan")
)
WITHOUT_LOGIN = VALID[: VALID.index("  access:")] + VALID[VALID.index("  ports:") :]
ONLY_SSH = WITHOUT_LOGIN[: VALID.index("outside:")] + WITHOUT_LOGIN[VALID.index("ssh:") :]
ONLY_CLOUD = "provider: {kind: lab}\n" + ONLY_SSH.replace("ssh:\n  user: ubuntu\n  jump: ubuntu@bastion.example\n", "")
WITHOUT_VANTAGE_POINTS = VALID[: VALID.index("outside:")] + "ssh:\n" + VALID[VALID.index("dns:") :]
DISTANT_POD_CIDRS = VALID.replace("    pod_cidr: 192.168.64.0/18", "    pod_cidr: 172.31.0.0/18")

HERE = "  # here"
"""Marks the line that the message must name."""

HERE_IN_LIST = "]" + HERE + "\n  # ["
"""The same marker for the last item of a flow sequence."""


@dataclass(frozen=True)
class ErrorCase:
    """A replacement that invalidates `file`, and the expected error."""

    case: str
    old: str
    new: str
    field: str
    value: str | None
    advice: str
    file: str = VALID

    @property
    def text(self) -> str:
        assert self.file.count(self.old) >= 1, f"{self.old!r} is not in the good file"
        return self.file.replace(self.old, self.new, 1)


ERROR_CASES = [
    # Keys
    ErrorCase("unknown key", "profile: aws", "profil: aws" + HERE + "\nprofile: aws", "profil", "aws", "profile?"),
    ErrorCase("hyphen for underscore", "    node_count: 4\n    block", "    node-count: 4" + HERE + "\n    node_count: 4\n    block", "regions[0].node-count", "4", "node_count?"),
    ErrorCase("unknown key, nothing near", "  port: 80", "  port: 80\n  zebra: 1" + HERE, "egress.zebra", "1", "one of address, port"),
    ErrorCase("unknown key of a provider", "cni:", "provider: {kind: lab, nam: demo}" + HERE + "\ncni:", "provider.nam", "demo", "name?"),
    ErrorCase("unknown key by alias", "{from: client, to: database,", "{frm: client, from: client, to: database,", "policy.allow[0].frm", "client", "from?"),
    ErrorCase("key twice", "    node_count: 4\n    as", "    node_count: 4\n    node_count: 5" + HERE + "\n    as", "regions[1].node_count", "5", "once; the first is on line 25"),
    ErrorCase("key that is a number", "  port: 80", "  port: 80\n  7: x" + HERE, "egress[7]", "7", "a string key"),
    ErrorCase("required key missing", "    pod_cidr: 192.168.64.0/18\n", "", "regions[1].pod_cidr", None, "like pod_cidr: 192.168.0.0/18"),
    ErrorCase("name missing", "name: prod\n", "", "name", None, "the environment's name"),
    ErrorCase("AS missing", "    as_number: 64513\n", "", "regions[1].as_number", None, "like as_number: 64512"),
    # Networks and addresses
    ErrorCase("host bits", "192.168.64.0/18", "192.168.70.0/18" + HERE, "regions[1].pod_cidr", "192.168.70.0/18", "192.168.64.0/18, the network"),
    ErrorCase("no prefix length", "10.0.0.0/16", "10.0.0.0" + HERE, "regions[0].network", "10.0.0.0", "like 10.0.0.0/16"),
    ErrorCase("prefix length over 32", "172.20.0.0/16", "172.20.0.0/33" + HERE, "regions[0].service_cidr", "172.20.0.0/33", "from 0 to 32"),
    ErrorCase("netmask", "10.0.1.0/24", "10.0.1.0/255.255.255.0" + HERE, "regions[0].node_cidr", "10.0.1.0/255.255.255.0", "10.0.1.0/24"),
    ErrorCase("octet over 255", "10.0.1.0/24", "10.0.300.0/24" + HERE, "regions[0].node_cidr", "10.0.300.0/24", "0 to 255"),
    ErrorCase("IPv6", "192.168.0.0/18", "fd00::/64" + HERE, "regions[0].pod_cidr", "fd00::/64", "an IPv4 network"),
    ErrorCase("network is a number", "192.168.0.0/18", "10.5" + HERE, "regions[0].pod_cidr", "10.5", "CIDR notation"),
    ErrorCase("bad DNS address", "172.20.0.10", "172.20.0" + HERE, "regions[0].dns_address", "172.20.0", "like 172.20.0.10"),
    ErrorCase("DNS address outside", "172.20.0.10", "172.21.0.10" + HERE, "regions[0].dns_address", "172.21.0.10", "like 172.20.0.10"),
    ErrorCase("service CIDR too small for DNS", "172.21.0.0/16", "172.21.0.0/29" + HERE, "regions[1].service_cidr", "172.21.0.0/29", "a larger CIDR, or dns_address"),
    ErrorCase("subnet outside its network", "10.1.1.0/24", "10.9.1.0/24" + HERE, "regions[1].node_cidr", "10.9.1.0/24", "a subnet of 10.1.0.0/16"),
    ErrorCase("overlap of pod CIDRs", "192.168.64.0/18", "192.168.0.0/17" + HERE, "regions[1].pod_cidr", "192.168.0.0/17", "a CIDR that overlaps no other"),
    ErrorCase("overlap of service CIDRs", "172.21.0.0/16", "172.20.0.0/16" + HERE, "regions[1].service_cidr", "172.20.0.0/16", "a CIDR that overlaps no other"),
    ErrorCase("overlap within a region", "172.21.0.0/16", "10.1.128.0/17" + HERE, "regions[1].service_cidr", "10.1.128.0/17", "in this or any other region"),
    ErrorCase("egress inside a region", "198.51.100.10", "10.0.1.7" + HERE, "egress.address", "10.0.1.7", "outside every region"),
    # Numbers
    ErrorCase("more nodes than addresses", "    node_count: 4\n    as", "    node_count: 255" + HERE + "\n    as", "regions[1].node_count", "255", "at most 254"),
    ErrorCase("no nodes", "node_count: 4", "node_count: 0" + HERE, "regions[0].node_count", "0", "from 1 to 5000"),
    ErrorCase("number as text", "node_count: 4", 'node_count: "4"' + HERE, "regions[0].node_count", "4", "without quotes"),
    ErrorCase("boolean for a number", "node_count: 4", "node_count: yes" + HERE, "regions[0].node_count", "true", "an integer"),
    ErrorCase("block outside the pod CIDR", "block_size: 26", "block_size: 16" + HERE, "regions[0].block_size", "16", "from 18 to 32"),
    ErrorCase("block size out of range", "block_size: 26", "block_size: 64" + HERE, "regions[0].block_size", "64", "from 8 to 32"),
    ErrorCase("too few blocks", "192.168.64.0/18", "192.168.64.0/25" + HERE, "regions[1].pod_cidr", "192.168.64.0/25 with blocks of /26", "at least one block for each node"),
    ErrorCase("AS out of range", "64513", "4294967295" + HERE, "regions[1].as_number", "4294967295", "1 to 4294967294"),
    ErrorCase("AS reserved", "64513", "23456" + HERE, "regions[1].as_number", "23456", "64512 to 65534"),
    ErrorCase("AS in dots", "64513", "1.10" + HERE, "regions[1].as_number", "1.1", "an integer"),
    ErrorCase("port out of range", "port: 80", "port: 70000" + HERE, "egress.port", "70000", "from 1 to 65535"),
    ErrorCase("port in a list", "[26257, 8080]", "[26257, sql]" + HERE, "database.ports[1]", "sql", "from 1 to 65535"),
    ErrorCase("no ports", "ports: [26257, 8080]", "ports: []" + HERE, "database.ports", "[]", "at least 1 port"),
    ErrorCase("ratio over one", "0.8", "80" + HERE, "budgets.throughput_ratio", "80", "up to 1"),
    ErrorCase("duration without unit", "30s", "30" + HERE, "budgets.convergence", "30", "like 30s"),
    ErrorCase("duration in words", "30s", "half a minute" + HERE, "budgets.convergence", "half a minute", "like 30s, 2ms"),
    ErrorCase("zero duration", "30s", "0s" + HERE, "budgets.convergence", "0s", "more than zero"),
    # Names and choices
    ErrorCase("region twice", "name: us-east-2", "name: us-east-1" + HERE, "regions[1].name", "us-east-1", "a unique name"),
    ErrorCase("cluster id twice in an AS", "64513\n    cluster_id: 244.0.0.2", "64512\n    cluster_id: 244.0.0.1" + HERE, "regions[1].cluster_id", "244.0.0.1", "a unique cluster id"),
    ErrorCase("context twice", "context: us-east-2", "context: us-east-1" + HERE, "regions[1].context", "us-east-1", "a unique context"),
    ErrorCase("region name in capitals", "name: us-east-2", "name: US_East" + HERE, "regions[1].name", "US_East", "lowercase letters"),
    ErrorCase("name is a date", "name: prod", "name: 2026-11-22" + HERE, "name", "2026-11-22", 'quote it: "2026-11-22"'),
    ErrorCase("misspelt CNI", "kind: calico-bgp", "kind: calico-bpg" + HERE, "cni.kind", "calico-bpg", "calico-bgp?"),
    ErrorCase("misspelt encapsulation", "encapsulation: ipip", "encapsulation: vxlam" + HERE, "cni.encapsulation", "vxlam", "vxlan?"),
    ErrorCase("encapsulation of the other CNI", "encapsulation: ipip", "encapsulation: geneve" + HERE, "cni.encapsulation", "geneve", "one of ipip, vxlan, none"),
    ErrorCase("misspelt provider", "cni:", "provider: {kind: attatch}" + HERE + "\ncni:", "provider.kind", "attatch", "attach?"),
    ErrorCase("provider without kind", "cni:", "provider: {name: demo}" + HERE + "\ncni:", "provider", "{'name': 'demo'}", "kind: attach or kind: lab"),
    ErrorCase("provider is a word", "cni:", "provider: lab" + HERE + "\ncni:", "provider", "lab", "kind: lab"),
    ErrorCase("misspelt region in database", "us-east-1: crdb", "us-eats-1: crdb" + HERE, "database.namespaces.us-eats-1", "us-eats-1", "us-east-1?"),
    ErrorCase("misspelt region in policy", "ports: [26257]}", "ports: [26257], regions: [us-east2]}" + HERE, "policy.allow[0].regions[0]", "us-east2", "us-east-2?"),
    ErrorCase("misspelt role", "{from: client,", "{from: cleint,", "policy.allow[0].from", "cleint", "client?"),
    ErrorCase("no role of the database", "database: app=cockroachdb", "datebase: app=cockroachdb", "policy.roles", "datebase, client", "database in place of datebase"),
    ErrorCase("two roles with one label", "client: app=client", "client: app=cockroachdb" + HERE, "policy.roles.client", "app=cockroachdb", "a unique label"),
    ErrorCase("role by the regions' label", "client: app=client", "client: geography=client" + HERE, "policy.roles.client", "geography=client", "another label"),
    ErrorCase("region label is no key", "policy:", "policy:\n  region_label: my geography" + HERE, "policy.region_label", "my geography", "like geography"),
    ErrorCase("flow without the database", "{from: client, to: database,", "{from: client, to: client,", "policy.allow[0]", "client -> client", "database as from or as to"),
    ErrorCase("policy port twice", "ports: [26257]}", "ports: [26257, 26257]}" + HERE, "policy.allow[0].ports[1]", "26257", "each port once"),
    ErrorCase("no flow between members", "{from: database, to: database,", "{from: client, to: database,", "policy.allow", None, "from: database, to: database"),
    ErrorCase("test pods in the database's namespace", "policy:", "policy:\n  namespace: crdb" + HERE, "policy.namespace", "crdb", "a separate namespace"),
    ErrorCase("empty role", "client: app=client", "client: {}" + HERE, "policy.roles.client", None, "a label, namespace"),
    ErrorCase("unknown key of a role", "client: app=client", "client: {label: a=b, namespac: a}" + HERE, "policy.roles.client.namespac", "a", "namespace?"),
    ErrorCase("role of all test pods", "client: app=client", "client: {namespace: meshproof}" + HERE, "policy.roles.client", "meshproof", "a label too"),
    ErrorCase("account without namespace", "client: app=client", "client: {service_account: a}" + HERE, "policy.roles.client", None, "namespace too"),
    ErrorCase("pods and hosts", "client: app=client", "client: {label: a=b, cidr: 10.0.0.0/8}" + HERE, "policy.roles.client", None, "a separate role"),
    ErrorCase("address as a name", "client: app=client", "client: {dns_name: [192.0.2.1]}" + HERE, "policy.roles.client.dns_name[0]", "192.0.2.1", "s3.example"),
    ErrorCase("role is no label", "client: app=client", "client: app" + HERE, "policy.roles.client", "app", "key=value"),
    ErrorCase("reflector label is no label", "label: route-reflector=true", "label: route-reflector", "regions[0].route_reflectors.label", "route-reflector", "route-reflector=true"),
    ErrorCase("reflectors by label and name", "{label: route-reflector=true}", "{label: a=b, nodes: [n1]}" + HERE, "regions[0].route_reflectors", None, "either label"),
    ErrorCase("no reflectors", "{label: route-reflector=true}", "{}" + HERE, "regions[0].route_reflectors", None, "either label"),
    ErrorCase("reflector twice", "{label: route-reflector=true}", "{nodes: [n1, n1]}" + HERE, "regions[0].route_reflectors.nodes", "n1, n1", "each node once"),
    ErrorCase("more reflectors than nodes", "{label: route-reflector=true}", "{nodes: [a, b, c, d, e]}" + HERE, "regions[0].route_reflectors.nodes", "a, b, c, d, e", "at most 4"),
    ErrorCase("image with spaces", "image: python:3.12-slim", "image: my image" + HERE, "probes.image", "my image", "without spaces"),
    ErrorCase("string for a boolean", "  pull_secret", '  host_network: "no"' + HERE + "\n  pull_secret", "probes.host_network", "no", "true or false"),
    ErrorCase("Calico id that is not dotted", "244.0.0.2", "2" + HERE, "regions[1].cluster_id", "2", "like 244.0.0.1"),
    # Underlay, external hosts and database
    ErrorCase("misspelt cloud", "cloud: aws", "cloud: asw" + HERE, "underlay.cloud", "asw", "aws?"),
    ErrorCase("cloud of the other profile", "cloud: aws", "cloud: azure" + HERE, "underlay.cloud", "azure", "aws, or a different profile"),
    ErrorCase("IP-in-IP on Azure", "encapsulation: vxlan", "encapsulation: ipip" + HERE, "cni.encapsulation", "ipip", "vxlan", AZURE_CALICO),
    ErrorCase("MTU above the peering limit", "path_mtu: 1500", "path_mtu: 9001" + HERE, "underlay.path_mtu", "9001", "at most 8500"),
    ErrorCase("MTU too small for IPv4", "path_mtu: 1500", "path_mtu: 68" + HERE, "underlay.path_mtu", "68", "from 576 to 65535"),
    ErrorCase("administrator CIDR /0", "198.51.100.20/32", "0.0.0.0/0" + HERE_IN_LIST, "underlay.administrators[0]", "0.0.0.0/0", "source CIDRs of the administrators"),
    ErrorCase("administrator CIDR /1", "198.51.100.20/32", "128.0.0.0/1" + HERE_IN_LIST, "underlay.administrators[0]", "128.0.0.0/1", "no prefix under /8"),
    ErrorCase("administrator with host bits", "198.51.100.20/32", "198.51.100.20/24" + HERE_IN_LIST, "underlay.administrators[0]", "198.51.100.20/24", "198.51.100.0/24, the network"),
    ErrorCase("administrator by name", "198.51.100.20/32", "office" + HERE_IN_LIST, "underlay.administrators[0]", "office", "four octets"),
    ErrorCase("administrator twice", "198.51.100.20/32", "198.51.100.20, 198.51.100.0/27" + HERE_IN_LIST, "underlay.administrators[1]", "198.51.100.0/27", "each address once"),
    ErrorCase("pods are administrators", "198.51.100.20/32", "192.168.0.0/16" + HERE_IN_LIST, "underlay.administrators[0]", "192.168.0.0/16", "outside the pod and service CIDRs", DISTANT_POD_CIDRS),
    ErrorCase("port over 65535", "30000-32767", "30000-99999" + HERE_IN_LIST, "underlay.open_ports[2]", "30000-99999", "from 1 to 65535"),
    ErrorCase("ports backwards", "30000-32767", "32767-30000" + HERE_IN_LIST, "underlay.open_ports[2]", "32767-30000", "30000-32767"),
    ErrorCase("ports in words", "30000-32767", "nodeports" + HERE_IN_LIST, "underlay.open_ports[2]", "nodeports", "like 30000-32767"),
    ErrorCase("port pair of strings", "30000-32767", "[a, b]" + HERE_IN_LIST, "underlay.open_ports[2]", "['a', 'b']", "like 30000-32767"),
    ErrorCase("ports twice", "30000-32767", "6000-7000" + HERE_IN_LIST, "underlay.open_ports[2]", "6000-7000", "each port once"),
    ErrorCase("unknown key of the underlay", "  cloud: aws", "  cloud: aws\n  path-mtu: 1500" + HERE, "underlay.path-mtu", "1500", "path_mtu?"),
    ErrorCase("outside without command", "  command: [ssh, probe@vantage.example]\n", "", "outside.command", None, "the command prefix"),
    ErrorCase("outside with an empty command", "[ssh, probe@vantage.example]", "[]" + HERE, "outside.command", None, "at least 1 argument"),
    ErrorCase("outside with a number in the command", "probe@vantage.example]", "-p, 22, there]" + HERE, "outside.command[2]", None, 'like "22"'),
    ErrorCase("outside is inside", "198.51.100.66", "10.0.1.7" + HERE, "outside.address", "10.0.1.7", "outside every region"),
    ErrorCase("outside is an administrator", "198.51.100.66", "198.51.100.20" + HERE, "outside.address", "198.51.100.20", "an unauthorized host"),
    ErrorCase("user that is an option", "user: ubuntu", "user: -oProxyCommand=x" + HERE, "ssh.user", "-oProxyCommand=x", "like ubuntu"),
    ErrorCase("user missing", "  user: ubuntu\n", "", "ssh.user", None, "like user: ubuntu"),
    ErrorCase("jump that is an option", "jump: ubuntu@bastion.example", "jump: -oProxyCommand=x" + HERE, "ssh.jump", "-oProxyCommand=x", "user@host"),
    ErrorCase("no such key file", "user: ubuntu", "user: ubuntu\n  identity_file: gone" + HERE, "ssh.identity_file", "FOLDER/gone", "ssh can read"),
    ErrorCase("key file that others may read", "user: ubuntu", "user: ubuntu\n  identity_file: kubeconfig" + HERE, "ssh.identity_file", "FOLDER/kubeconfig", "chmod 600"),
    ErrorCase("host keys in a folder", "user: ubuntu", "user: ubuntu\n  known_hosts: ." + HERE, "ssh.known_hosts", "FOLDER", "ssh can read"),
    ErrorCase("passphrase", "user: ubuntu", "user: ubuntu\n  passphrase: hunter2" + HERE, "ssh.passphrase", "(hidden, 7 characters)", "ssh.identity_file"),
    ErrorCase("no such file of cloud facts", "cloud: aws", "cloud: aws\n  cloud_facts: gone" + HERE, "underlay.cloud_facts", "FOLDER/gone", "the verifier can read"),
    ErrorCase("cloud facts of another cloud", "cloud: aws", "cloud: aws\n  cloud_facts: azure" + HERE, "underlay.cloud_facts", "azure", "aws"),
    ErrorCase("cloud facts of a lab", "cloud: aws", "cloud: aws\n  cloud_facts: cloud.yaml" + HERE, "underlay.cloud_facts", None, "the lab provides them", ONLY_CLOUD),
    ErrorCase("ssh into a lab", "ssh:", "provider: {kind: lab}\nssh:" + HERE, "ssh", None, "the lab provides it", ONLY_SSH),
    ErrorCase("external name without domain", "www.example.net", "localhost" + HERE, "dns.external_name", "localhost", "like www.example.net"),
    ErrorCase("external name of a cluster", "www.example.net", "a.svc.cluster.local" + HERE, "dns.external_name", "a.svc.cluster.local", "like www.example.net"),
    ErrorCase("external name is an address", "www.example.net", "198.51.100.7" + HERE, "dns.external_name", "198.51.100.7", "like www.example.net"),
    ErrorCase("CPUs in words", "cpu: 2", "cpu: two" + HERE, "database.cpu", "two", "like 2 or 500m"),
    ErrorCase("no CPUs", "cpu: 2", "cpu: 0" + HERE, "database.cpu", "0", "like 2 or 500m"),
    ErrorCase("memory in a wrong unit", "memory: 8Gi", "memory: 8GB" + HERE, "database.memory", "8GB", "like 8Gi"),
    ErrorCase("no replicas", "replicas: 3", "replicas: 0" + HERE, "database.replicas", "0", "from 1 to 1000"),
    ErrorCase("storage in a wrong unit", "storage: 50Gi", "storage: 50GB" + HERE, "database.storage", "50GB", "like 8Gi"),
    ErrorCase("misspelt engine", "database:\n  names", "database:\n  engine: cockroach" + HERE + "\n  names", "database.engine", "cockroach", "cockroachdb?"),
    ErrorCase("no port for the console", "ports: [26257, 8080]", "ports: [26257]" + HERE, "database.ports", "26257", "then the HTTP port"),
    ErrorCase("one port for both", "ports: [26257, 8080]", "ports: [26257, 26257]" + HERE, "database.ports", "26257, 26257", "then the HTTP port"),
    ErrorCase("one Secret for both", "node_secret: cockroachdb.node", "node_secret: certs\n  client_secret: certs" + HERE, "database.client_secret", "certs", "must not hold root's client key"),
    ErrorCase("removed key", "  storage:", "  must_survive: [orders]" + HERE + "\n  storage:", "database.must_survive", "['orders']", "database.single_region"),
    ErrorCase("certificates in a relative folder", "  storage:", "  certificate_folder: certs" + HERE + "\n  storage:", "database.certificate_folder", "certs", "an absolute path"),
    ErrorCase("neither certificate nor password", "    certificate: client.root.crt\n    key: client.root.key\n", "", "database.access.certificate", None, "either certificate and key"),
    ErrorCase("certificate without key", "    key: client.root.key\n", "", "database.access.key", None, "either certificate and key"),
    ErrorCase("certificate and password", "    key: client.root.key", "    key: client.root.key\n    password_file: pw" + HERE, "database.access.password_file", "FOLDER/pw", "either certificate and key"),
    ErrorCase("password in the file", "    key: client.root.key", "    password: hunter2" + HERE, "database.access.password", "(hidden, 7 characters)", "database.access.password_file"),
    ErrorCase("no such CA file", "ca_file: ca.crt", "ca_file: gone.crt" + HERE, "database.access.ca_file", "FOLDER/gone.crt", "the SQL client can read"),
    ErrorCase("database key that others may read", "key: client.root.key", "key: kubeconfig" + HERE, "database.access.key", "FOLDER/kubeconfig", "chmod 600"),
    ErrorCase("misspelt region of an address", "us-east-1: db-east", "us-esat-1: db-east", "database.access.addresses.us-esat-1", "us-esat-1", "us-east-1?"),
    ErrorCase("address without port", "db-east.example:26257", "db-east.example" + HERE, "database.access.addresses.us-east-1", "db-east.example", "like db.example.net:26257"),
    ErrorCase("two regions at one address", "db-east.example:26257", "db.example:26257\n      us-east-2: db.example:26257" + HERE, "database.access.addresses.us-east-2", "db.example:26257", "an endpoint in this region"),
    ErrorCase("database login of a lab", "ssh:", "provider: {kind: lab}\n#", "database.access", None, "logs in with its own keys", WITHOUT_VANTAGE_POINTS),
    ErrorCase("certificate budget without unit", "convergence: 30s", "certificate: 30" + HERE, "budgets.certificate", "30", "like 30s"),
    ErrorCase("bulk transfer in words", "bulk_bytes: 4000000", "bulk_bytes: 4MB" + HERE, "bulk_bytes", "4MB", "an integer"),
    ErrorCase("bulk transfer that outlasts the run", "bulk_bytes: 4000000", "bulk_bytes: 4000000000" + HERE, "bulk_bytes", "4000000000", "at most 750000000"),
    ErrorCase("clock budget without unit", "convergence: 30s", "clock_offset: 250" + HERE, "budgets.clock_offset", "250", "like 250s"),
    ErrorCase("capture without hostNetwork", "  image:", "  host_network: false\n  capture: true" + HERE + "\n  image:", "probes.capture", "true", "host_network: true"),
    # Cilium
    ErrorCase("profile of the other CNI", "profile: azure-cilium", "profile: aws-calico" + HERE, "profile", "aws-calico", "calico-bgp as cni.kind", CILIUM),
    ErrorCase("Cilium id out of range", "cluster_id: 2", "cluster_id: 512" + HERE, "regions[1].cluster_id", "512", "from 1 to 511", CILIUM),
    ErrorCase("Cilium id missing", "    cluster_id: 2\n", "", "regions[1].cluster_id", None, "like cluster_id: 1", CILIUM),
    ErrorCase("AS with Cilium", "    cluster_id: 2", "    as_number: 64512" + HERE + "\n    cluster_id: 2", "regions[1].as_number", "64512", "no as_number", CILIUM),
    ErrorCase("reflectors with Cilium", "    cluster_id: 2", "    route_reflectors: {label: a=b}" + HERE + "\n    cluster_id: 2", "regions[1].route_reflectors", None, "no route_reflectors", CILIUM),
    # Shapes
    ErrorCase("region is a word", "  - name: us-east-2", "  - us-west-1" + HERE + "\n  - name: us-east-2", "regions[1]", "us-west-1", "a mapping, like"),
    ErrorCase("list for a mapping", "egress:\n  address: 198.51.100.10\n  port: 80", "egress: [198.51.100.10, 80]" + HERE, "egress", "['198.51.100.10', 80]", "a mapping, like"),
    ErrorCase("mapping for a list", "ports: [26257]}", "ports: {sql: 26257}}" + HERE, "policy.allow[0].ports", "{'sql': 26257}", "a list"),
    ErrorCase("unknown port name", "ports: [26257, 8080]", "ports: {grpc: 26258}" + HERE, "database.ports", "{'grpc': 26258}", "sql, rpc and http"),
    ErrorCase("nothing after a key", "name: prod", "name:" + HERE, "name", "(empty)", "lowercase letters"),
    ErrorCase("database as a list", "  namespaces:\n    us-east-1: crdb", "  namespaces: [crdb]" + HERE, "database.namespaces", "['crdb']", "key: value"),
    # Secrets
    ErrorCase("password", "  image:", "  password: hunter2" + HERE + "\n  image:", "probes.password", "(hidden, 7 characters)", "probes.pull_secret"),
    ErrorCase("token", "profile:", "bearer_token: abcdefghij" + HERE + "\nprofile:", "bearer_token", "(hidden, 10 characters)", "kubeconfig"),
    ErrorCase("client key", "    context: us-east-2", "    client-key-data: TUlJ" + HERE + "\n    context: us-east-2", "regions[1].client-key-data", "(hidden, 4 characters)", "kubeconfig"),
    ErrorCase("password in a URL", "python:3.12-slim", "https://me:hunter2@registry/x" + HERE, "probes.image", "(hidden, 29 characters)", "probes.pull_secret"),
    ErrorCase("AWS key", "profile: aws-calico", "profile: AKIAABCDEFGHIJKLMNOP" + HERE, "profile", "(hidden, 20 characters)", "kubeconfig"),
    ErrorCase("private key", "name: prod", 'name: "-----BEGIN EC PRIVATE KEY-----"' + HERE, "name", "(hidden, 30 characters)", "kubeconfig"),
    # YAML
    ErrorCase("tab", "  kind: calico-bgp", "\tkind: calico-bgp" + HERE, "", "kind: calico-bgp # here", "spaces"),
    ErrorCase("bracket left open", "[26257, 8080]\npolicy:", "[26257, 8080\npolicy:" + HERE, "", "policy: # here", "is not YAML"),
    ErrorCase("bad indentation", "  kind: calico-bgp", "  kind: calico-bgp\n   encap: x" + HERE, "", "encap: x # here", "is not YAML"),
    ErrorCase("two documents", "cni:", "---" + HERE + "\ncni:", "", "--- # here", "without a line of ---"),
    ErrorCase("YAML tag", "name: prod", "name: !!python/name:os.system x" + HERE, "", "name: !!python/name:os.system x # here", "plain text"),
    ErrorCase("value in itself", "profile: aws-calico", "profile: &me [*me]" + HERE, "profile", "[[...]]", "a string without spaces"),
    # Kubeconfigs
    ErrorCase("no such kubeconfig", "kubeconfig: kubeconfig", "kubeconfig: gone" + HERE, "kubeconfig", "FOLDER/gone", "a readable kubeconfig"),
    ErrorCase("no such kubeconfig of a region", "    context: us-east-2", "    kubeconfig: gone" + HERE + "\n    context: us-east-2", "regions[1].kubeconfig", "FOLDER/gone", "a readable kubeconfig"),
    ErrorCase("kubeconfig is a folder", "kubeconfig: kubeconfig", "kubeconfig: ." + HERE, "kubeconfig", "FOLDER", "a readable kubeconfig"),
    ErrorCase("kubeconfig is something else", "kubeconfig: kubeconfig", "kubeconfig: bad.yaml" + HERE, "kubeconfig", "FOLDER/bad.yaml", "has no contexts"),
    ErrorCase("missing context", "context: us-east-2", "context: us-esat-2" + HERE, "regions[1].context", "us-esat-2", "us-east-2? (one of lost, prod-east,"),
    ErrorCase("context without cluster", "context: us-east-2", "context: lost" + HERE, "regions[1].context", "lost", "whose cluster has a server"),
    ErrorCase("certificate not verified", "context: us-east-2", "context: unverified" + HERE, "regions[1].context", "unverified", "certificate-authority-data"),
    ErrorCase("two regions, one API server", "context: us-east-2", "context: same-as-a" + HERE, "regions[1].context", "same-as-a (https://a.example:6443)", "a separate cluster"),
]  # fmt: skip


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "kubeconfig").write_text(KUBECONFIG)
    for name in ("ca.crt", "client.root.crt", "client.root.key"):
        (tmp_path / name).touch(mode=0o600)
    return tmp_path


@pytest.mark.parametrize("good", [VALID, CILIUM], ids=["calico", "cilium"])
def test_base_files_are_valid(folder: Path, good: str) -> None:
    path = folder / "good.yaml"
    path.write_text(good)
    assert load_environment(path).name == "prod"


@pytest.mark.parametrize("invalid", ERROR_CASES, ids=[invalid.case for invalid in ERROR_CASES])
def test_reports_error_with_location_and_advice(folder: Path, invalid: ErrorCase) -> None:
    path = folder / "bad.yaml"
    path.write_text(invalid.text)
    with pytest.raises(EnvironmentFileError) as caught:
        load_environment(path)

    error, text = caught.value, str(caught.value)
    assert error.exit_code == 4
    assert len(error.problems) == 1, text
    problem = error.problems[0]
    assert problem.field == invalid.field
    assert problem.value == (invalid.value and invalid.value.replace("FOLDER", str(folder)))
    assert invalid.advice in text
    assert text.startswith(f"{path}:{problem.line}: {invalid.field}")
    marked = [number for number, line in enumerate(invalid.text.splitlines(), 1) if HERE.strip() in line]
    if marked:
        assert problem.line == marked[0]


def test_rejects_empty_file(tmp_path: Path) -> None:
    path = tmp_path / "empty.yaml"
    path.write_text("# nothing yet\n")
    with pytest.raises(EnvironmentFileError, match="is empty"):
        load_environment(path)


def test_rejects_top_level_list(tmp_path: Path) -> None:
    path = tmp_path / "list.yaml"
    path.write_text("- name: prod\n")
    with pytest.raises(EnvironmentFileError, match=r"list.yaml:1: is not a mapping"):
        load_environment(path)


def test_rejects_binary_file(tmp_path: Path) -> None:
    path = tmp_path / "binary.yaml"
    path.write_bytes(b"name: prod\nprofile: \xff\xfe\n")
    with pytest.raises(EnvironmentFileError, match=r"binary.yaml:2: is not UTF-8"):
        load_environment(path)


@pytest.mark.skipif(os.geteuid() == 0, reason="root may read everything")
def test_reports_unreadable_file(folder: Path) -> None:
    path = folder / "prod.yaml"
    path.write_text(VALID)
    path.chmod(0)
    with pytest.raises(EnvironmentFileError, match="Permission denied"):
        load_environment(path)


def test_reports_all_errors_in_line_order(folder: Path) -> None:
    path = folder / "bad.yaml"
    path.write_text(VALID.replace("port: 80\n", "port: 0\n").replace("10.0.0.0/16", "10.0.0.0/99"))
    with pytest.raises(EnvironmentFileError) as caught:
        load_environment(path)
    assert [problem.field for problem in caught.value.problems] == ["regions[0].network", "egress.port"]
    assert "2 errors in" in str(caught.value)


def test_never_echoes_secret(folder: Path) -> None:
    path = folder / "bad.yaml"
    path.write_text(VALID.replace("  image:", "  password: hunter2\n  image: my image #"))
    with pytest.raises(EnvironmentFileError) as caught:
        load_environment(path)
    assert "hunter2" not in str(caught.value)


def test_overlap_names_both_cidrs_and_regions(folder: Path) -> None:
    path = folder / "bad.yaml"
    path.write_text(VALID.replace("192.168.64.0/18", "192.168.0.0/17"))
    with pytest.raises(EnvironmentFileError) as caught:
        load_environment(path)
    headline = str(caught.value).splitlines()[0]
    assert headline.endswith("regions[1].pod_cidr (us-east-2) overlaps pod_cidr 192.168.0.0/18 of us-east-1")


def test_unrouted_service_cidrs_may_overlap(folder: Path) -> None:
    path = folder / "good.yaml"
    path.write_text(CILIUM.replace("172.21.0.0/16", "172.20.0.0/16"))
    assert not load_environment(path).plan().services_routed


def test_validates_merged_keys(folder: Path) -> None:
    text = VALID.replace("    node_count: 4\n    block_size: 26", "    <<: &common {node_count: 4, block_size: 99}")
    path = folder / "bad.yaml"
    path.write_text(text)
    with pytest.raises(EnvironmentFileError) as caught:
        load_environment(path)
    assert (caught.value.problems[0].field, caught.value.problems[0].line) == ("regions[0].block_size", 14)


@pytest.mark.parametrize("text", ["a: b\n  password: hunter2\n", "token=hunter2", "url: [pg://me:hunter2@db }"])
def test_syntax_error_quotes_no_secret(text):
    with pytest.raises(EnvironmentFileError) as error:
        plan_of(text)
    assert "hunter2" not in str(error.value)


@pytest.mark.parametrize(
    ("old", "new"), [("cluster_id: 2", 'cluster_id: "01"'), ("cluster_id: 2", "cluster_id: 2, cluster_name: r1")]
)
def test_detects_duplicates_in_other_spellings(old, new):
    region = "- {name: rN, cluster_id: N, node_count: 1, node_cidr: 10.N.0.0/24, pod_cidr: 10.1N.0.0/16, "
    regions = "".join(region.replace("N", n) + "service_cidr: 172.20.0.0/16}\n" for n in "12")
    with pytest.raises(EnvironmentFileError, match="is also used by r1"):
        plan_of("name: a\ncni: {kind: cilium-clustermesh}\nregions:\n" + regions.replace(old, new))


def test_recognizes_kubeconfig_given_as_environment_file():
    with pytest.raises(EnvironmentFileError, match=r"(?s)is a kubeconfig.*meshproof init --kubeconfig") as error:
        plan_of(KUBECONFIG + "users: [{name: u, user: {token: hunter2}}]\n")
    assert not {"rotate", "hunter2"} & set(str(error.value).split())


def test_does_not_suggest_context_of_another_region(folder: Path) -> None:
    (folder / "bad.yaml").write_text(VALID.replace("context: us-east-2", "context: us-west-1"))
    with pytest.raises(EnvironmentFileError) as error:
        load_environment(folder / "bad.yaml")
    assert "us-east-1" not in error.value.problems[0].advice


@pytest.mark.parametrize("written", ["NET-ROUTE-4", "net-route-04", "NET-ROUTE-0004"])
def test_suggests_requirement_with_the_same_number(written: str) -> None:
    waiver = f"waivers: [{{requirement: {written}, object: x, reason: x, owner: x, expiry: 2099-01-01}}]\n"
    with pytest.raises(EnvironmentFileError, match="did you mean 'NET-ROUTE-004'"):
        plan_of(VALID + waiver)
