"""Access to the clusters for the commands that set up the verifier, and so need more permissions than it has."""

from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path

import click

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError
from meshproof.model.fleet import ClusterHandle
from meshproof.provision.connection import connected
from meshproof.provision.errors import ProvisionError

kubeconfig_option = click.option(
    "--kubeconfig",
    "kubeconfig_path",
    type=click.Path(path_type=Path),
    help="An administrator's kubeconfig with the contexts of FILE.  [default: as for a run]",
)


@contextmanager
def administrator(handle: ClusterHandle) -> Iterator[Cluster]:
    """Yield a client. Its errors leave the block as ProvisionError."""
    with connected(handle) as cluster:
        try:
            yield cluster
        except ApiError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            raise ProvisionError(
                "this command needs a cluster administrator",
                where=cluster.description,
                observed=error.reason,
                remedy="name an administrator's kubeconfig with --kubeconfig",
            ) from None
