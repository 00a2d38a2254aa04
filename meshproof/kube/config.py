"""Validate the kubeconfig files that the `kubernetes` package has read and merged.

See https://kubernetes.io/docs/reference/config-api/kubeconfig.v1/.
Errors name the setting and never quote the file: the line that does not parse may hold a token.
"""

import base64
import os
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, Literal

import yaml
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, ValidationError, ValidationInfo, model_validator
lazy from kubernetes.config import ConfigException
lazy from kubernetes.config.kube_config import KubeConfigMerger

from meshproof.kube.errors import KubeconfigError
from meshproof.kube.redaction import register

SECTIONS = ("cluster", "user", "context")


def _resolved(path: str, info: ValidationInfo) -> str:
    return str(Path(str(info.context), path))


def _resolved_command(command: str, info: ValidationInfo) -> str:
    return _resolved(command, info) if os.sep in command else command


def _decoded(data: str) -> str:
    try:
        return base64.b64decode("".join(data.split()), validate=True).decode()
    except ValueError:
        raise ValueError("not base64-encoded PEM") from None


File = Annotated[str, AfterValidator(_resolved)]
"""A path in a kubeconfig. A relative one starts at the directory of the file that holds it."""
Pem = Annotated[str, AfterValidator(_decoded)]
Secret = Annotated[str, AfterValidator(register)]


class KubeconfigSection(BaseModel):
    """A section of a kubeconfig. As in kubectl, unknown keys are ignored and an empty value is an absent one."""

    model_config = ConfigDict(
        frozen=True, hide_input_in_errors=True, alias_generator=lambda name: name.replace("_", "-")
    )

    @model_validator(mode="before")
    @classmethod
    def _without_empty_values(cls, data: Any) -> Any:
        if not isinstance(data, dict):
            return data
        return {key: value for key, value in data.items() if value not in (None, "")}

    def __repr_args__(self) -> tuple[()]:
        return ()


class ClusterSettings(KubeconfigSection):
    """`clusters[].cluster`: how to reach and verify an API server."""

    server: str = ""
    tls_server_name: str = ""
    insecure_skip_tls_verify: bool = False
    certificate_authority: File = ""
    certificate_authority_data: Pem = ""
    proxy_url: str = ""
    extensions: tuple[dict[str, Any], ...] = ()

    def ca_bundle(self) -> str:
        """Return the trusted CA certificates as PEM; "" for the system's. Raises KubeconfigError."""
        return file_or_data("certificate-authority", self.certificate_authority, self.certificate_authority_data)


class ExecVariable(KubeconfigSection):
    """An environment variable of a credential plugin."""

    name: str
    value: str = ""


class ExecSettings(KubeconfigSection):
    """`users[].user.exec`: a credential plugin. It gets no terminal, so `interactiveMode: Always` is refused."""

    api_version: Literal["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"] = Field(
        alias="apiVersion"
    )
    command: Annotated[str, AfterValidator(_resolved_command)]
    args: tuple[str, ...] = ()
    env: tuple[ExecVariable, ...] = ()
    install_hint: str = Field("", alias="installHint")
    provide_cluster_info: bool = Field(False, alias="provideClusterInfo")
    interactive_mode: Literal["Never", "IfAvailable"] = Field("IfAvailable", alias="interactiveMode")


class UserSettings(KubeconfigSection):
    """`users[].user`: how to authenticate, and whom to impersonate."""

    client_certificate: File = ""
    client_certificate_data: Pem = ""
    client_key: File = ""
    client_key_data: Annotated[Secret, AfterValidator(_decoded)] = ""
    token: Secret = ""
    token_file: File = Field("", alias="tokenFile")
    username: str = ""
    password: Secret = ""
    as_user: str = Field("", alias="as")
    as_uid: str = ""
    as_groups: tuple[str, ...] = ()
    as_user_extra: dict[str, tuple[str, ...]] = Field(default_factory=dict)
    auth_provider: dict[str, Any] | None = None
    exec: ExecSettings | None = None


class ContextSettings(KubeconfigSection):
    """`contexts[].context`: the names of a cluster and of a user."""

    cluster: str = ""
    user: str = ""


@dataclass(frozen=True)
class Kubeconfig:
    """Merged kubeconfig files. An entry is validated when it is used: a broken one does not affect other contexts.

    Attributes:
        path: the file's path, or a list of paths as in `$KUBECONFIG`.
        entries: (section, name) -> (content, directory of its file).
    """

    path: str
    entries: dict[tuple[str, str], tuple[Any, Path]] = field(repr=False)

    @property
    def contexts(self) -> list[str]:
        """The names of all contexts, sorted."""
        return sorted(name for section, name in self.entries if section == "context")

    def context(self, name: str) -> ContextSettings:
        """Return the named context. Raises KubeconfigError."""
        return self._entry(ContextSettings, "context", name)

    def cluster(self, context: str) -> ClusterSettings:
        """Return the cluster of a context. Raises KubeconfigError."""
        return self._entry(ClusterSettings, "cluster", self.context(context).cluster)

    def user(self, context: str) -> UserSettings:
        """Return the user of a context; anonymous if it names none. Raises KubeconfigError."""
        name = self.context(context).user
        return self._entry(UserSettings, "user", name) if name else UserSettings.model_validate({})

    def _entry[S: KubeconfigSection](self, model: type[S], section: str, name: str) -> S:
        if (section, name) not in self.entries:
            raise KubeconfigError(f"has no {section} {name!r}")
        content, directory = self.entries[section, name]
        try:
            return model.model_validate(content, context=directory)
        except ValidationError as error:
            raise KubeconfigError(f"has an unusable {section} {name!r}: {invalid_field(error)}") from None


def default_kubeconfig() -> str:
    """Return kubectl's default as absolute paths: the files of `$KUBECONFIG`, otherwise `~/.kube/config`."""
    paths = [str(Path(path).absolute()) for path in os.environ.get("KUBECONFIG", "").split(os.pathsep) if path]
    return os.pathsep.join(paths) or str(Path.home() / ".kube" / "config")


def kubeconfig_flag(path: str) -> str:
    """Return `--kubeconfig=PATH` for kubectl and helm; with no value if `path` is the list in `$KUBECONFIG`.

    The flag takes only one file. If it is empty, both tools read the list from `$KUBECONFIG`.
    """
    return f"--kubeconfig={'' if os.pathsep in path and path == default_kubeconfig() else path}"


def read_kubeconfig(path: str | Path) -> Kubeconfig:
    """Read a kubeconfig file, or merge a list of files as in `$KUBECONFIG`.

    Missing files are skipped. If several files define the same name, the first wins.

    Raises:
        KubeconfigError: the message continues a sentence that begins with the path.
    """
    names = dict.fromkeys((str(path), *str(path).split(os.pathsep)))
    files = [Path(name).absolute() for name in map(os.path.expanduser, names) if os.access(name, os.F_OK)]
    if not files:
        raise KubeconfigError("cannot be read: it does not exist")
    merger = KubeConfigMerger("")
    for file in files:
        _merge(merger, file)
    entries = {
        (section, str(entry["name"])): (entry.value.get(section) or {}, Path(entry.path).parent)
        for section in SECTIONS
        for entry in (merger.config.value[f"{section}s"] if merger.config else ())
    }
    merged = Kubeconfig(str(path), entries)
    if not merged.contexts:
        raise KubeconfigError("has no contexts")
    return merged


def _merge(merger: Any, file: Path) -> None:
    """Add a file to a `KubeConfigMerger`. As in kubectl, it may be empty, but must not use a name twice."""
    try:
        merger.load_config(str(file))
        for section in SECTIONS:
            names = Counter(str(entry["name"]) for entry in merger.config_files[str(file)].get(f"{section}s") or ())
            if repeated := [name for name, count in names.items() if count > 1]:
                raise KubeconfigError(f"has two {section}s named {repeated[0]!r}")
    except ConfigException:
        if yaml.safe_load(file.read_bytes()) is not None:
            raise KubeconfigError("is not a kubeconfig") from None
    except OSError as error:
        raise KubeconfigError(f"cannot be read: {error.strerror}") from None
    except (yaml.YAMLError, ValueError) as error:
        mark = getattr(error, "problem_mark", None)
        raise KubeconfigError("is not YAML" + (f" ({file.name}, line {mark.line + 1})" if mark else "")) from None
    except AttributeError, TypeError, KeyError:
        raise KubeconfigError("is not a kubeconfig") from None


def file_or_data(setting: str, path: str, data: str = "") -> str:
    """Return the content of the file `path`, or else `data`, the inline value of `SETTING-data`.

    Raises:
        KubeconfigError: both are set, or the file cannot be read. The message names the kubeconfig key `setting`.
    """
    if path and data:
        raise KubeconfigError(f"{setting} and {setting}-data are both set; remove one")
    try:
        return Path(path).read_text(encoding="utf-8", errors="replace") if path else data
    except OSError as error:
        # Without the path: a common mistake is to put the credential itself where its path belongs.
        raise KubeconfigError(f"the file that {setting} names cannot be read: {error.strerror}") from None


def invalid_field(error: ValidationError) -> str:
    """Describe the first invalid field without revealing its value."""
    first = error.errors()[0]
    return f"{'.'.join(map(str, first['loc']))}: {first['msg']}".removeprefix(": ")
