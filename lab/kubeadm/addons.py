"""Run real Calico, Cilium and CockroachDB in a kubeadm lab, through the add-on stage that the clouds use.

Nodes cannot reach a registry. A component comes from the user's image directory, as a Helm chart and image archives.
"""

import json
import os
import re
import shutil
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, get_args

from meshproof.lab.kubeadm import images, rootfs
from meshproof.lab.kubeadm.settings import KubeadmSettings
from meshproof.lab.runtime.kernel import supports_tcp_md5
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.topology import LabTopology
from meshproof.model.cni import Cni
from meshproof.model.fleet import ClusterHandle
from meshproof.provision.addons import calico, cilium, cockroachdb
from meshproof.provision.addons.cluster import Chart
from meshproof.provision.addons.stage import install_addons
from meshproof.provision.environment.file import load_environment
from meshproof.provision.environment.sections.addons import Addon, AddonSettings
from meshproof.provision.errors import ProvisionError
from meshproof.provision.lab_options import KUBEADM_OPERATOR
from meshproof.provision.progress import NoProgress, Progress
from meshproof.provision.steps import Step, StepContext, StepRunner
from meshproof.storage.cache import cache_directory

_PULL_TIMEOUT_S = 1800


@dataclass(frozen=True)
class Component:
    """A vendor's chart, the images that its pinned version runs (the main one first), and the lab's Helm values."""

    chart: Chart
    images: tuple[str, ...]
    values: dict[str, Any] = field(default_factory=dict)

    @property
    def chart_file(self) -> str:
        """The name under which `helm pull` saves the pinned chart."""
        return f"{self.chart.name}-{self.chart.version}.tgz"

    def find_chart(self, directory: Path) -> Path | None:
        """Return the pinned chart archive in a directory, else one of another version, else None."""
        pinned = directory / self.chart_file
        return pinned if pinned.exists() else next(directory.glob(f"{self.chart.name}-*.tgz"), None)


_CALICO_IMAGES = tuple(
    f"quay.io/calico/{name}:{calico.CHART.version}"
    for name in ("node", "cni", "typha", "kube-controllers", "apiserver", "pod2daemon-flexvol")
)
_CALICO_3_33_IMAGES = tuple(
    f"quay.io/{name}" for name in ("calico/node", "calico/calico", "calico/third-party-cni-plugins", "tigera/operator")
)
_BY_TAG = {"image": {"useDigest": False}}
"""Helm values that select an image by tag. An archive does not keep the digest of a multi-platform index."""

CNIS = {
    Cni.CALICO_BGP: Component(calico.CHART, (*_CALICO_IMAGES, "quay.io/tigera/operator:v1.40.3")),
    Cni.CILIUM_CLUSTERMESH: Component(
        cilium.CHART,
        tuple(
            f"quay.io/cilium/{name}:v{cilium.CHART.version}"
            for name in ("cilium", "operator-generic", "clustermesh-apiserver")
        ),
        {**_BY_TAG, "operator": _BY_TAG, "clustermesh": {"apiserver": _BY_TAG}, "envoy": {"enabled": False}},
    ),
}
COCKROACHDB = Component(
    cockroachdb.CHART,
    (f"docker.io/cockroachdb/cockroach:{cockroachdb.VERSION}", f"docker.io/library/{cockroachdb.INIT_IMAGE}"),
)


def is_provided(component: Component) -> bool:
    """Return whether the user's image directory has the component's chart and images. Image tags are not compared.

    Raises:
        ProvisionError: the directory is invalid, or has the chart or the main image but lacks another part.
    """
    directory = images.user_directory()
    if directory is None:
        return False
    present, chart = set(map(_repository, images.list_images(directory))), component.find_chart(directory)
    missing = [image for image in _required_images(component, chart) if _repository(image) not in present]
    if not chart and component.images[0] in missing:
        return False
    if chart and _calico_release(chart) >= (3, 32) and not _find_crd_chart(chart):
        missing.append(chart.name.replace(calico.CHART.name, calico.CRD_CHART))
    if missing or not chart:
        raise ProvisionError(
            f"the {component.chart.release} add-on is incomplete",
            where=f"--images {directory}",
            observed=f"no {', '.join([*missing, *([] if chart else [component.chart_file])])}",
            remedy="add them with `meshproof lab up --pull`, or with `docker save` and `helm pull`",
        )
    return True


def _calico_release(chart: Path) -> tuple[int, ...]:
    """Return (major, minor) from the file name of the Tigera operator's Helm chart; () for any other chart."""
    match = re.match(rf"{calico.CHART.name}-v?(\d+)\.(\d+)", chart.name)
    return tuple(map(int, match.groups())) if match else ()


def _required_images(component: Component, chart: Path | None) -> tuple[str, ...]:
    return _CALICO_3_33_IMAGES if chart and _calico_release(chart) >= (3, 33) else component.images


def _find_crd_chart(operator: Path) -> Path | None:
    """Return the Calico CRD chart in the same directory and version as the operator's chart `operator`, or None."""
    for name in (calico.CRD_CHART, calico.NATIVE_CRD_CHART):
        if (archive := operator.with_name(operator.name.replace(calico.CHART.name, name))).exists():
            return archive
    return None


def pull(topology: LabTopology, progress: Progress) -> Path:
    """Download the missing charts and images of the lab's CNI and CockroachDB to the image directory or the cache.

    Returns:
        the directory that holds the charts and images.

    Raises:
        ProvisionError: the lab has no such component, skopeo is not installed, or a download failed.
    """
    database = topology.database and topology.profile != KUBEADM_OPERATOR
    components = [*([CNIS[topology.cni]] if topology.cni in CNIS else []), *([COCKROACHDB] if database else [])]
    if not components:
        raise ProvisionError(
            "this lab has no stand-in that an image can replace",
            where="--pull",
            expected="lab:aws-calico, lab:azure-cilium, or lab:kubeadm with --database",
        )
    if not shutil.which("skopeo"):
        raise ProvisionError("skopeo is not installed", where="--pull", remedy="apt-get install skopeo")
    helm = rootfs.ensure(progress) / "usr/local/bin/helm"
    directory = images.user_directory() or cache_directory() / "images" / topology.profile
    try:
        (directory / ".partial").mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ProvisionError(f"cannot create the directory: {error.strerror}", where=str(directory)) from None
    StepRunner(cache_directory() / "images/logs", progress).run(
        Step("download", file, partial(_download, directory, file, argv), _PULL_TIMEOUT_S)
        for component in components
        for file, argv in _downloads(component, helm, directory / ".partial")
        if not (directory / file).exists()
    )
    return directory


def _downloads(component: Component, helm: Path, target: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield (file name, command that downloads the file into `target`) for a component's chart and each image."""
    chart = component.chart
    source = (chart.name, f"--repo={chart.repository}", f"--version={chart.version}")
    yield component.chart_file, [str(helm), "pull", *source, f"--destination={target}"]
    for image in component.images:
        file = image.partition("/")[2].replace("/", "-").replace(":", "-") + ".tar"
        archive = f"docker-archive:{target / file}:{image}"
        yield file, ["skopeo", "copy", "--retry-times=3", f"docker://{image}", archive]


def _download(directory: Path, file: str, argv: list[str], step: StepContext) -> None:
    (directory / ".partial" / file).unlink(missing_ok=True)  # skopeo does not overwrite an archive
    step.run(argv)
    (directory / ".partial" / file).rename(directory / file)


def settings(folder: LabFolder, topology: LabTopology, addons: Collection[Addon]) -> AddonSettings | None:
    """Return the settings that install `addons`, except the add-ons that the lab simulates; None if that leaves none.

    The Helm values files are written to `folder`.
    """
    real = {"cni": topology.real_cni, "policy": topology.real_cni, "cockroachdb": topology.real_database}
    if not (selected := [addon for addon in addons if real.get(addon)]):
        return None
    directory = Path(KubeadmSettings.read(folder).images)
    components = [CNIS[topology.cni] if addon == "cni" else COCKROACHDB for addon in selected if addon != "policy"]
    values = {
        component.chart.release: folder.path / f"{component.chart.release}-values.json" for component in components
    }
    for component in components:
        values[component.chart.release].write_text(json.dumps(component.values))
    charts = {component.chart.release: chart for component in components if (chart := component.find_chart(directory))}
    if "calico" in charts and (crds := _find_crd_chart(charts["calico"])):
        charts["calico-crds"] = crds
    return AddonSettings(
        skip=tuple(addon for addon in get_args(Addon) if addon not in selected),
        charts=charts,
        values=values,
        bgp_password=supports_tcp_md5(),
    )


def install(folder: LabFolder, topology: LabTopology, *addons: Addon) -> None:
    """Install `addons` in a bootstrapped lab, except simulated ones. Call in its `internet` network namespace.

    Raises ProvisionError.
    """
    if chosen := settings(folder, topology, addons):
        # The nodes' kubectl and Helm, with their caches in the lab's directory.
        tools = Path(KubeadmSettings.read(folder).rootfs, "usr/local/bin")
        os.environ.update(PATH=f"{tools}:{os.environ['PATH']}", HOME=str(folder.path))
        environment = replace(load_environment(folder.environment), addons=chosen)
        regions = [region.name for region in topology.regions]
        clusters = [ClusterHandle(name, str(folder.path / f"{name}.kubeconfig"), name) for name in regions]
        install_addons(environment, clusters, folder.pki, StepRunner(folder.logs, NoProgress()))


def _repository(image: str) -> str:
    """Return an image's name without the tag, and without the prefixes that `docker save` omits."""
    return image.rsplit(":", 1)[0].removeprefix("docker.io/").removeprefix("library/")
