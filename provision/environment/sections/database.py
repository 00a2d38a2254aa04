"""The environment file's `database` section: the database's Kubernetes objects and SQL credentials."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated, Any, Literal, Self

from pydantic import AfterValidator, AliasChoices, BeforeValidator, Field

from meshproof.model.plan import Canary, DatabasePlan
from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import (
    ContainerPath,
    Cpu,
    DnsLabel,
    DnsName,
    Duration,
    FilePath,
    HostPort,
    IntRange,
    Memory,
    ObjectName,
    Port,
    Ports,
    UserName,
    Word,
    invalid_value,
)


def _parse_named_ports(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    if not value.keys() <= {"sql", "http", "rpc"}:
        raise invalid_value("has an unknown port name", "sql, rpc and http, like {sql: 26257, rpc: 26258, http: 8080}")
    sql, http = value.get("sql", DatabasePlan().sql_port), value.get("http", DatabasePlan().console_port)
    return (sql, http) if value.get("rpc", sql) == sql else (sql, http, value["rpc"])


DatabasePorts = Annotated[
    Ports, BeforeValidator(_parse_named_ports, json_schema_input_type=Ports | dict[Literal["sql", "rpc", "http"], Port])
]


def _one_select(query: str) -> str:
    query = query.strip().removesuffix(";")
    if ";" in query or not re.match(r"(?i)(select|with)\b", query):
        raise invalid_value("is not a single SELECT statement", "a query like SELECT id FROM orders LIMIT 1")
    return query


class CanarySettings(Section):
    """A query of your own data. It runs in a read-only session, and its rows are not recorded."""

    database: Word = Field(description="the SQL database", examples=["shop"])
    query: Annotated[str, AfterValidator(_one_select)] = Field(
        description="one SELECT statement", examples=["SELECT id FROM orders LIMIT 1"]
    )


class AccessSettings(Section):
    """SQL credentials as file paths: a client certificate and key (mTLS), or a password."""

    user: UserName = Field(description="the SQL user", examples=["root"])
    ca_file: FilePath = Field(
        validation_alias=AliasChoices("ca_file", "authority"),
        description="the database's CA certificate file",
        examples=["~/.meshproof/prod/ca.crt"],
    )
    certificate: FilePath | None = Field(default=None, description="the client certificate file")
    key: FilePath | None = Field(default=None, description="the client key file, readable by its owner only")
    password_file: FilePath | None = Field(
        default=None, description="a file that contains just the password, readable by its owner only"
    )
    addresses: dict[str, HostPort] = Field(
        default_factory=dict,
        description="SQL endpoint by region; regions without one are reached through their probe pods",
        examples=[{"us-east-1": "db-east.example.net:26257"}],
    )


class Database(Section):
    """The database cluster that spans the regions."""

    engine: Literal["cockroachdb", "postgresql"] = Field(
        default="cockroachdb",
        description="cockroachdb, or postgresql for the lab's stand-in (PostgreSQL with Patroni and etcd)",
    )
    namespaces: dict[str, DnsLabel] = Field(
        default_factory=dict,
        description="the database's namespace in each region; by default the region's name",
        examples=[{"us-east-1": "us-east-1"}],
    )
    ports: DatabasePorts = Field(
        default=(26257, 8080),
        description="the TCP ports by name (sql, http, rpc) or in that order; rpc defaults to sql",
    )
    service: DnsLabel = Field(
        default=DatabasePlan().service, description="the name of the headless Service that selects its pods"
    )
    public_service: DnsLabel = Field(
        default=DatabasePlan().public_service, description="the name of the Service that clients use"
    )
    replicas: Annotated[int, IntRange(1, 1000)] = Field(
        default=DatabasePlan().replicas, description="database pods per region"
    )
    replicas_by_region: dict[str, Annotated[int, IntRange(1, 1000)]] = Field(
        default_factory=dict, description="overrides replicas in these regions", examples=[{"us-east-1": 5}]
    )
    operator: ObjectName | None = Field(
        default=None,
        description="[NAMESPACE/]NAME of the operator's Deployment, which is scaled to zero during a region's outage",
        examples=["operators/cockroach-operator"],
    )
    cpu: Cpu | None = Field(default=None, description="CPU request per pod", examples=[4])
    memory: Memory | None = Field(default=None, description="memory request per pod", examples=["8Gi"])
    storage: Memory | None = Field(default=None, description="size of the volume per pod", examples=["50Gi"])
    must_survive: tuple[Word, ...] = Field(
        default=(),
        description="SQL databases that must survive the loss of a region",
        examples=[["orders"]],
    )
    single_region: tuple[Word, ...] = Field(
        default=(),
        description="SQL databases, or DATABASE.TABLE, that deliberately depend on one region",
        examples=[["cache", "orders.eu_customers"]],
    )
    canaries: dict[DnsLabel, CanarySettings] = Field(
        default_factory=dict, description="by name, queries that every region repeats each second during an outage"
    )
    query_timeout: Duration = Field(
        default=DatabasePlan().query_timeout, description="limit for a status query, such as listing all ranges"
    )
    service_account: DnsName = Field(
        default=DatabasePlan().service_account, description="the ServiceAccount that its pods run as"
    )
    node_secret: DnsName = Field(default=DatabasePlan().node_secret, description="the Secret with the node certificate")
    client_secret: DnsName = Field(
        default=DatabasePlan().client_secret, description="the Secret with root's client certificate"
    )
    certificate_folder: ContainerPath = Field(
        default=DatabasePlan().certificate_folder, description="the certificate directory in its pods"
    )
    access: AccessSettings | None = Field(
        default=None, description="SQL credentials; without them, checks that need a login are not tested"
    )

    def plan(self, regions: Iterable[str]) -> DatabasePlan:
        """Convert to a plan; each region's namespace defaults to its name."""
        namespaces = {region: region for region in regions} | self.namespaces
        return DatabasePlan(
            engine=self.engine,
            namespaces=tuple(namespaces.items()),
            ports=self.ports,
            service=self.service,
            public_service=self.public_service,
            replicas=self.replicas,
            replicas_by_region=tuple(self.replicas_by_region.items()),
            operator=self.operator,
            cpu=self.cpu,
            memory=self.memory,
            storage=self.storage,
            must_survive=self.must_survive,
            single_region=self.single_region,
            canaries=tuple(Canary(name, each.database, each.query) for name, each in self.canaries.items()),
            query_timeout=self.query_timeout,
            service_account=self.service_account,
            node_secret=self.node_secret,
            client_secret=self.client_secret,
            certificate_folder=self.certificate_folder,
        )

    @classmethod
    def from_plan(cls, plan: DatabasePlan) -> Self:
        """Build the section for a plan."""
        return cls.model_validate(
            {
                "engine": plan.engine,
                "namespaces": dict(plan.namespaces),
                "ports": plan.ports,
                "service": plan.service,
                "public_service": plan.public_service,
                "replicas": plan.replicas,
                "replicas_by_region": dict(plan.replicas_by_region),
                "operator": plan.operator,
                # A bare number is cores in the file and millicores in the plan.
                "cpu": None if plan.cpu is None else f"{plan.cpu}m",
                "memory": plan.memory,
                "storage": plan.storage,
                "must_survive": plan.must_survive,
                "single_region": plan.single_region,
                "canaries": {each.name: {"database": each.database, "query": each.query} for each in plan.canaries},
                "query_timeout": plan.query_timeout,
                "service_account": plan.service_account,
                "node_secret": plan.node_secret,
                "client_secret": plan.client_secret,
                "certificate_folder": plan.certificate_folder,
            }
        )
