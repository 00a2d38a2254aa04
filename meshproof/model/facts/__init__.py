"""Data model of observed cluster, network and database state, with one family of facts per subject.

Each family is a frozen dataclass that round-trips through JSON. Its `gaps` list what could not be observed; a check
that depends on a missing fact returns inconclusive, never met. The model is the same for every CNI.

Clusters are identified by region name, nodes and pods by their Kubernetes names.
"""

from meshproof.model.facts.cloud import *
from meshproof.model.facts.configuration import *
from meshproof.model.facts.crashes import *
from meshproof.model.facts.database import *
from meshproof.model.facts.dns import *
from meshproof.model.facts.encapsulation import *
from meshproof.model.facts.federation import *
from meshproof.model.facts.gap import *
from meshproof.model.facts.inventory import *
from meshproof.model.facts.mtu import *
from meshproof.model.facts.outage import *
from meshproof.model.facts.policy import *
from meshproof.model.facts.quality import *
from meshproof.model.facts.reachability import *
from meshproof.model.facts.references import *
from meshproof.model.facts.routing import *
from meshproof.model.facts.tls import *
from meshproof.model.facts.underlay import *
from meshproof.model.facts.workloads import *
