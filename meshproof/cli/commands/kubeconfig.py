"""`meshproof kubeconfig`: write a kubeconfig with expiring tokens for the verifier's ServiceAccount."""

from base64 import b64encode
from datetime import timedelta
from http import HTTPStatus
from pathlib import Path

import click
import yaml

from meshproof.cli.administrator import administrator, kubeconfig_option
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.config import read_kubeconfig
from meshproof.kube.errors import suppress_status
from meshproof.model.section import adapter
from meshproof.model.values import Duration
from meshproof.probes.runtime.permissions import VERIFIER_ACCOUNT
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.files import write_secret
from meshproof.provision.providers.attach import cluster_handles

HEADER = b"# Written by `meshproof kubeconfig`. Run that command again to renew the tokens.\n"
MIN_LIFETIME, MAX_LIFETIME = timedelta(minutes=10), timedelta(days=30)
"""The API server issues no token for less than the minimum."""


def _lifetime(_context: click.Context, _parameter: click.Parameter, value: str) -> timedelta:
    try:
        lifetime: timedelta = adapter(Duration).validate_python(value)
    except ValueError:
        lifetime = timedelta()
    if not MIN_LIFETIME <= lifetime <= MAX_LIFETIME:
        raise click.BadParameter(f"expected a duration from 10m to 720h, not {value!r}")
    return lifetime


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "-o", "--output", type=click.Path(dir_okay=False, path_type=Path), default="verifier.kubeconfig", help="The file."
)
@click.option("--duration", default="8h", callback=_lifetime, help="The tokens' lifetime, from 10m to 720h.")
@kubeconfig_option
def kubeconfig(file: Path, output: Path, duration: timedelta, kubeconfig_path: Path | None) -> None:
    """Write a kubeconfig for the ServiceAccount of `meshproof rbac`, with a context for each region of FILE.

    Its tokens expire, and only you can read it. An existing file is replaced only if this command wrote it.
    """
    if output.exists() and not (output.is_file() and output.read_bytes().startswith(HEADER)):
        raise ProvisionError(f"{output} was not written by this command", remedy="name another file with --output")
    environment = load_environment(file, kubeconfigs=False)
    clusters, users, contexts, expiries = [], [], [], []
    for handle in cluster_handles(environment, kubeconfig_path):
        with administrator(handle) as cluster:
            token = _request_token(cluster, environment.probes.namespace, duration)
            source = read_kubeconfig(handle.kubeconfig).cluster(handle.context)
        settings = {
            "server": source.server,
            "certificate-authority-data": b64encode(cluster.ca_bundle.encode()).decode(),
            "tls-server-name": source.tls_server_name,
            "proxy-url": source.proxy_url,
        }
        name = handle.context
        clusters.append({"name": name, "cluster": {key: value for key, value in settings.items() if value}})
        users.append({"name": name, "user": {"token": token["token"]}})
        contexts.append({"name": name, "context": {"cluster": name, "user": name}})
        expiries.append(token["expirationTimestamp"])  # an API server may shorten the lifetime
    document = {"apiVersion": "v1", "kind": "Config", "clusters": clusters, "users": users, "contexts": contexts}
    write_secret(output, HEADER + yaml.safe_dump(document, sort_keys=False).encode())
    named = environment.kubeconfig or any(region.kubeconfig for region in environment.regions)
    usage = f"Name it in the kubeconfig keys of {file}" if named else f"Use it with KUBECONFIG={output}"
    click.echo(f"Wrote {output}, which expires at {min(expiries)}. {usage}.", err=True)


def _request_token(cluster: Cluster, namespace: str, lifetime: timedelta) -> KubeObject:
    """Return the status of a TokenRequest. Raises ApiError, or ProvisionError if the ServiceAccount is missing."""
    spec = {"expirationSeconds": int(lifetime.total_seconds())}
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec}
    path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{VERIFIER_ACCOUNT}/token"
    with suppress_status(HTTPStatus.NOT_FOUND):
        return dict(cluster.create(path, request)["status"])
    raise ProvisionError(
        f"ServiceAccount {namespace}/{VERIFIER_ACCOUNT} does not exist",
        where=cluster.region,
        remedy="run `meshproof rbac FILE --apply` first",
    )
