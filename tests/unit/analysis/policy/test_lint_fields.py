"""Each validation of the linter names exactly the wrong fields. Limits are tested on both sides."""

import pytest
import yaml

from meshproof.analysis.policy.lint import calico, cilium, kubernetes, validators

TIERED = {"tier": "Admin", "subject": {"namespaces": {}}}
ACCEPT = {"action": "Accept"}
NAMESPACE = "'k8s:io.kubernetes.pod.namespace'"


def times(number, item):
    return f"[{', '.join([item] * number)}]"


def calico_spec(spec):
    return calico.check_policy({"selector": "has(a)"} | spec, "GlobalNetworkPolicy")


def cilium_spec(spec, clusterwide=False):
    document = {"metadata": {"namespace": "a"}, "spec": {"endpointSelector": {}, "ingress": [{}]} | spec}
    return cilium.check_policy(document, clusterwide=clusterwide)


def tiered_spec(spec):
    return kubernetes.check_tiered_policy(TIERED | spec, "ClusterNetworkPolicy", "a")


# (validation, depth of the fragment in the manifest): {fragment: the fields with an issue, "." for the fragment}
CASES = {
    (calico_spec, 1): {
        "types: [Ingress, Egress]": "",
        "types: [Ingress, Ingress, egress]": "types types.2",
        "selector: null": "selector",
        "selector: null, namespaceSelector: all()": "",
        "selector: null, serviceAccountSelector: all()": "",
        "selector: (, namespaceSelector: null": "selector",
        "namespaceSelector: global()": "namespaceSelector",
        f"selector: 'has(a){' ' * 1018}'": "",
        f"selector: 'has(a){' ' * 1019}'": "selector",
        """selector: "a in {'b', 'c d'}" """: "selector",
        "applyOnForward: true, preDNAT: true": "",
        "applyOnForward: true, preDNAT: true, doNotTrack: true": "preDNAT",
        "applyOnForward: true, preDNAT: true, types: [Egress]": "preDNAT",
        "applyOnForward: true, preDNAT: true, egress: [{action: Deny}]": "preDNAT",
        f"egress: {times(1024, '{action: Deny}')}": "",
        f"egress: {times(1025, '{action: Deny}')}": "egress",
    },
    (lambda rule: calico_spec({"ingress": [{"action": "Allow", "protocol": "TCP"} | rule]}), 3): {
        "protocol: 1, notProtocol: 255, icmp: {type: 8}": "",
        "protocol: 0, notProtocol: 256, icmp: {type: 8}": "protocol notProtocol icmp",
        "protocol: tcp": "protocol",
        "source: {nets: [10.0.0.1/8]}, destination: {nets: [10.0.0.1]}": "",
        "source: {nets: [10.0.0.0/8]}, destination: {nets: ['::/0']}": ".",
        "source: {notNets: [x, 1.0.0.0/1, 0.0.0.0/0]}": "source.notNets.0 source.notNets.2",
        f"source: {{nets: {times(256, '10.0.0.1')}, notNets: {times(257, '10.0.0.2')}}}": "source.notNets",
        "source: {ports: [1, 65535, '5:5', http]}": "",
        "source: {ports: [0, '1:65536', '5:x']}": "source.ports.0 source.ports.1 source.ports.2",
        "http: {methods: [GET]}": "",
        "http: {methods: [GET]}, action: Deny": "http",
        "source: {namespaceSelector: global(), selector: global()}": "source.selector",
        "source: {namespaceSelector: global() || !has(a)}": "source.namespaceSelector",
        "source: {namespaceSelector: (}, destination: {namespaceSelector: all()}": "source.namespaceSelector",
        "source: {serviceAccounts: {selector: global()}}": "source.serviceAccounts.selector",
        "source: {services: {name: a, namespace: b}, ports: [1]}": "",
        "source: {services: {name: a, namespace: b}, selector: all()}": "source.services",
        "source: {services: {name: a}}": "source.services",
        "destination: {services: {name: a, namespace: b}}": "destination.services",
    },
    (calico.check_addresses, 1): {
        "nets: [10.0.0.1, x], expectedIPs: [10.0.0.1, x, 10.0.0.1/32]": "nets.1 expectedIPs.1 expectedIPs.2"
    },
    (cilium.check_cidr_group, 1): {"externalCIDRs: [10.0.0.0/8, 10.0.0.1]": "externalCIDRs.1"},
    (lambda document: cilium.check_policy(document, clusterwide=True), 0): {
        "spec: null": ".",
        "specs: [{nodeSelector: {}, egress: [{}]}, {nodeSelector: {}}, {egress: [{}]}]": "specs.1 specs.2",
    },
    (cilium_spec, 1): {
        "nodeSelector: {}": ". nodeSelector",
        f"endpointSelector: {{matchLabels: {{{NAMESPACE}: a, b: '-'}}}}": "endpointSelector.matchLabels.b",
        f"endpointSelector: {{matchLabels: {{{NAMESPACE}: b}}}}": "endpointSelector",
        "egressDeny: [{toPorts: [{}, {rules: {http: [{}]}}]}]": "egressDeny.0.toPorts.1.rules",
    },
    (lambda rule: cilium_spec({"egress": [rule]}, clusterwide=True), 3): {
        "toEntities: [world, moon], toCIDR: [10.0.0.1]": ". toEntities.1 toCIDR.0",
        "toRequires: [{}], toCIDR: null": "toRequires",
        "toCIDRSet: [{cidrGroupRef: a}, {}, {cidr: x}]": "toCIDRSet.1 toCIDRSet.2.cidr",
        "toCIDRSet: [{cidr: 10.0.0.0/8, except: [11.0.0.0/9]}]": "toCIDRSet.0.except.0",
        "toPorts: [{}], icmps: [{}]": "icmps",
        f"toPorts: [{{ports: {times(40, '{}')}}}, {{ports: {times(41, '{}')}}}]": "toPorts.1.ports",
        "toPorts: [{rules: {http: [{}], kafka: [{}]}}]": "toPorts.0.rules.kafka",
        f"toEndpoints: [{{}}, {{matchExpressions: [{{key: {NAMESPACE}, operator: Exists}}]}}]": "",
        f"toEndpoints: [{{matchExpressions: [{{key: {NAMESPACE}, operator: DoesNotExist}}]}}]": "toEndpoints.0",
    },
    (lambda port: cilium_spec({"egress": [{"toPorts": [{"ports": [port]}]}]}), 7): {
        "port: '0', protocol: ANY": "",
        "port: '-1', protocol: any": "port protocol",
        "port: '5', endPort: 5": "",
        "port: '5', endPort: 4": "endPort",
    },
    (lambda rule: kubernetes.check_policy({"egress": [rule]}), 3): {
        "to: [{podSelector: a}, {podSelector: {}, ipBlock: {cidr: 10.0.0.0/8}}]": "to.0.podSelector to.1",
        "ports: [{port: 5, endPort: 5, protocol: SCTP}, {port: http}, {}]": "",
        "ports: [{port: 5, endPort: 4}, {port: http, endPort: 4}]": "ports.0.endPort ports.1.endPort",
        "ports: [{port: '80'}, {port: 0, protocol: ICMP}]": "ports.0.port ports.1.port ports.1.protocol",
    },
    (lambda block: validators.check_ip_block((), "10.0.0.1/8", block["except"]), 1): {
        "except: [x, 10.0.0.1/9, 10.0.0.0/8, 11.0.0.0/9, '::/9']": "0 2 3 4"
    },
    (lambda selector: kubernetes.check_policy({"podSelector": selector}), 3): {
        "matchLabels: [a]": ".",
        "matchLabels: {a/b: c, A/b: c, a/: c, /b: c, 'k8s:a': c, d: '-'}": "A/b a/ /b k8s:a d",
        f"matchLabels: {{{'a' * 253}/b: c, {'a' * 254}/b: c}}": f"{'a' * 254}/b",
        "matchExpressions: [{operator: Exists}, {key: a, operator: Is}, {key: a, operator: In}]": "0 1.operator 2",
        "matchExpressions: [{key: a, operator: In, values: [b]}, {key: a, operator: Exists, values: [b]}]": "1",
    },
    (tiered_spec, 1): {
        "priority: 1000": "",
        "priority: 1001, tier: Last, subject: {}": "priority tier subject",
        f"ingress: {times(25, '{action: Deny}')}, egress: {times(26, '{action: Deny}')}": "egress",
    },
    (lambda rule: tiered_spec({"egress": [ACCEPT | rule]}), 3): {
        "action: Allow, to: []": "action to",
        f"to: {times(25, '{nodes: {}}')}, protocols: {times(26, '{tcp: {}}')}": "protocols",
        "to: [{nodes: a}, {pods: {podSelector: a}}]": "to.0.nodes to.1.pods.podSelector",
        "to: [{networks: [x]}], protocols: [{destinationNamedPort: a}]": ". to.0.networks.0",
        "to: [{pods: {}}], protocols: [{destinationNamedPort: a}]": "",
        "to: [{domainNames: [a]}]": "",
        "to: [{domainNames: [a]}], action: Pass": ".",
        "protocols: [{tcp: {destinationPort: {number: 0}}}]": "protocols.0.tcp.destinationPort.number",
    },
}


@pytest.mark.parametrize(
    ("validate", "depth", "fragment", "fields"),
    [pytest.param(*key, *case, id=case[0][:60]) for key, cases in CASES.items() for case in cases.items()],
)
def test_names_the_wrong_fields(validate, depth, fragment, fields):
    issues = validate(yaml.safe_load(f"{{{fragment}}}"))
    assert sorted(".".join(map(str, issue.path[depth:])) or "." for issue in issues) == sorted(fields.split())
