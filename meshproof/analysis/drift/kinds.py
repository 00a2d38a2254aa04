"""The kinds of configuration objects: how each is read, what is ignored, and which layers an edit can break."""

import re
from dataclasses import dataclass
from enum import Enum, auto

from meshproof.model.cni import CALICO
from meshproof.model.facts.objects import ObjectKey, Purpose, StoredObject
from meshproof.model.layer import Layer

CALICO_GROUP = "projectcalico.org"
"""Stands for both of Calico's API groups."""


class Selection(Enum):
    """Which objects of a kind a run stores."""

    ALL = auto()
    LISTED = auto()
    """Those in scope, from a list of their namespace."""
    NAMED = auto()
    """Those in scope, each by its name, since a run may not list them."""
    LABELS = auto()
    """The labels of all. They come and go in normal operation, which is no change."""


@dataclass(frozen=True)
class Kind:
    """A kind of Kubernetes object.

    Attributes:
        versions: the API versions that can serve it, in the order of preference.
        layers: those that it configures; by default, those of the object's purpose.
    """

    name: str
    resource: str
    versions: tuple[str, ...]
    selection: Selection = Selection.LISTED
    layers: tuple[Layer, ...] = ()

    @property
    def group(self) -> str:
        """The API group, as in an `ObjectKey`."""
        return group_of(self.versions[0])


def group_of(api_version: str) -> str:
    """Return the API group of a version, as in an `ObjectKey`."""
    group = api_version.rpartition("/")[0]
    return CALICO_GROUP if group in CALICO.api_groups else group


_CORE, _APPS = ("v1",), ("apps/v1",)
_CALICO = CALICO.api_versions[::-1]  # Calico's API server validates an undo, which the CRDs' own group does not
_CILIUM = ("cilium.io/v2", "cilium.io/v2alpha1")
_ROUTES = (Layer.RIB, Layer.FIB)
_SESSIONS = (Layer.CONTROL, Layer.SESSION, *_ROUTES)
_DATA_PLANE = (Layer.FIB, Layer.ENCAPSULATION, Layer.MTU, Layer.NAT)

SERVICE = Kind("Service", "services", _CORE)
CONFIG_MAP = Kind("ConfigMap", "configmaps", _CORE, Selection.NAMED)
NODE = Kind("Node", "nodes", _CORE, Selection.LABELS, (*_SESSIONS, Layer.POLICY))
NAMESPACE = Kind("Namespace", "namespaces", _CORE, Selection.LABELS, (Layer.POLICY,))
DAEMON_SET = Kind("DaemonSet", "daemonsets", _APPS, Selection.NAMED)
DEPLOYMENT = Kind("Deployment", "deployments", _APPS, Selection.NAMED)
STATEFUL_SET = Kind("StatefulSet", "statefulsets", _APPS)
DISRUPTION_BUDGET = Kind("PodDisruptionBudget", "poddisruptionbudgets", ("policy/v1",), layers=(Layer.HYGIENE,))
INSTALLATION = Kind("Installation", "installations", ("operator.tigera.io/v1",), Selection.NAMED)
CLUSTER_INFORMATION = Kind("ClusterInformation", "clusterinformations", _CALICO, Selection.NAMED)
FELIX = Kind(
    "FelixConfiguration", "felixconfigurations", _CALICO, Selection.ALL, (Layer.CONTROL, *_DATA_PLANE, Layer.POLICY)
)
NODE_CONFIG = Kind("CiliumNodeConfig", "ciliumnodeconfigs", _CILIUM, Selection.ALL)
CALICO_ROUTING = (
    Kind("BGPConfiguration", "bgpconfigurations", _CALICO, Selection.ALL, _SESSIONS),
    Kind("BGPFilter", "bgpfilters", _CALICO, Selection.ALL, _ROUTES),
    Kind("BGPPeer", "bgppeers", _CALICO, Selection.ALL, _SESSIONS),
    Kind("IPPool", "ippools", _CALICO, Selection.ALL, (Layer.ADDRESSING, Layer.RIB, *_DATA_PLANE)),
    Kind("RemoteClusterConfiguration", "remoteclusterconfigurations", _CALICO, Selection.ALL, _SESSIONS),
)
BUILT_IN_POLICIES = (
    Kind("NetworkPolicy", "networkpolicies", ("networking.k8s.io/v1",)),
    Kind("ClusterNetworkPolicy", "clusternetworkpolicies", ("policy.networking.k8s.io/v1alpha2",)),
    Kind("AdminNetworkPolicy", "adminnetworkpolicies", ("policy.networking.k8s.io/v1alpha1",)),
    Kind("BaselineAdminNetworkPolicy", "baselineadminnetworkpolicies", ("policy.networking.k8s.io/v1alpha1",)),
)
CALICO_POLICIES = (
    Kind("GlobalNetworkPolicy", "globalnetworkpolicies", _CALICO),
    Kind("NetworkPolicy", "networkpolicies", _CALICO),
    Kind("StagedGlobalNetworkPolicy", "stagedglobalnetworkpolicies", _CALICO, layers=(Layer.HYGIENE,)),
    Kind("StagedNetworkPolicy", "stagednetworkpolicies", _CALICO, layers=(Layer.HYGIENE,)),
    Kind("Tier", "tiers", _CALICO),
    Kind("GlobalNetworkSet", "globalnetworksets", _CALICO),
    Kind("NetworkSet", "networksets", _CALICO),
    Kind("HostEndpoint", "hostendpoints", _CALICO, layers=(Layer.UNDERLAY, Layer.SESSION, Layer.POLICY)),
)
CILIUM_POLICIES = (
    Kind("CiliumNetworkPolicy", "ciliumnetworkpolicies", _CILIUM),
    Kind("CiliumClusterwideNetworkPolicy", "ciliumclusterwidenetworkpolicies", _CILIUM),
    Kind("CiliumCIDRGroup", "ciliumcidrgroups", _CILIUM),
)
OTHER_POLICIES = (
    Kind("ClusterNetworkPolicy", "clusternetworkpolicies", ("crd.antrea.io/v1beta1",)),
    Kind("NetworkPolicy", "networkpolicies", ("crd.antrea.io/v1beta1",)),
    Kind("FQDNNetworkPolicy", "fqdnnetworkpolicies", ("networking.gke.io/v1alpha1",)),
    Kind("ApplicationNetworkPolicy", "applicationnetworkpolicies", ("networking.k8s.aws/v1alpha1",)),
    Kind("ClusterNetworkPolicy", "clusternetworkpolicies", ("networking.k8s.aws/v1alpha1",)),
)
"""The policies of other engines. They can allow traffic, and are not evaluated."""

POLICIES = (*BUILT_IN_POLICIES, *CALICO_POLICIES, *CILIUM_POLICIES, *OTHER_POLICIES)
WORKLOADS = (DAEMON_SET, DEPLOYMENT, STATEFUL_SET)
_OF_KUBERNETES = (SERVICE, CONFIG_MAP, NODE, NAMESPACE, DISRUPTION_BUDGET, *WORKLOADS)
_OF_CNIS = (INSTALLATION, CLUSTER_INFORMATION, FELIX, NODE_CONFIG, *CALICO_ROUTING)
KINDS = {(kind.group, kind.name): kind for kind in (*_OF_KUBERNETES, *_OF_CNIS, *POLICIES)}

_LAYERS = {
    Purpose.CNI: (Layer.ADDRESSING, *_SESSIONS, *_DATA_PLANE, Layer.POLICY),
    Purpose.PROXY: (Layer.FIB, Layer.NAT),
    Purpose.POLICY: (Layer.POLICY,),
    Purpose.DNS: (Layer.DNS,),
    Purpose.DATABASE: (Layer.DNS, Layer.TLS, Layer.SQL, Layer.SERVICE),
    Purpose.FLOW: (Layer.DNS, Layer.SERVICE),
    Purpose.CLOUD: (Layer.UNDERLAY,),
    Purpose.MESHPROOF: (Layer.ADDRESSING,),  # the lowest, since the plan is the reference of all
}

IGNORED_METADATA = re.compile(
    r"last-applied|/applied$|/original"  # a copy of the object
    r"|(?i:checksum|hash)"  # often the digest of a Secret
    r"|(?i:restartedat|lastrestart)|(revision|generation|leader)$"
    r"|^projectcalico\.org/(metadata|tier)$"  # only one of Calico's API groups shows each
)
"""The labels and annotations that tools write for themselves."""

NODE_ANNOTATIONS = ("projectcalico.org/RouteReflectorClusterID", "projectcalico.org/ASNumber")
"""The annotations of a node that people set."""

TUNING = re.compile(
    r"resources|revisionHistoryLimit|progressDeadlineSeconds|minReadySeconds|terminationGracePeriodSeconds"
    r"|(?i:strategy)|rollingUpdate|(period|timeout|initialDelay)Seconds|Threshold|imagePullPolicy|terminationMessage"
    r"|logSeverity|RetentionPolicy"
)
"""The fields whose edit seldom breaks anything. It is listed after the others."""


def kind_of(key: ObjectKey) -> Kind | None:
    """Return the kind of a Kubernetes object; None for an object of the cloud, the database or meshproof."""
    return KINDS.get((key.group, key.kind))


def layers_of(stored: StoredObject) -> tuple[Layer, ...]:
    """Return the layers that an object configures."""
    kind = kind_of(stored.key)
    own = (kind and kind.layers) or _LAYERS[stored.purpose]
    return (Layer.AVAILABILITY, *own) if kind in (*WORKLOADS, CONFIG_MAP, INSTALLATION) else own
