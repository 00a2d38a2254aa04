"""Validate common CoreDNS plugins: repeated directives, unknown options and invalid arguments.

The tables cover the releases from 1.6.0 to `LATEST`. Plugins and arguments that they do not list are not validated.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from meshproof.analysis.parsers.corefile import CorefileProblem, Directive, ServerBlock
from meshproof.model.suggestions import did_you_mean

type Version = tuple[int, ...]

LATEST: Version = (1, 14, 7)
"""The newest release in the tables, assumed for servers of unknown version."""

_SINGLE_USE = (
    "cache",
    "dnssec",
    "errors",
    "grpc",
    "hosts",
    "kubernetes",
    "loop",
    "nsid",
    "pprof",
    "prometheus",
    "ready",
    "tsig",
    "view",
)
_FORWARD_REPEATS_SINCE: Version = (1, 9, 4)

_NONE, _SOME, _NUMBER = "", ".+", r"\d+"
_DURATION = r"0|([\d.]+(ns|us|µs|ms|s|m|h))+"
_MAX_TTL_S = 3600


@dataclass(frozen=True)
class _Option:
    """A pattern for an option's arguments, joined by spaces, and the releases that added and removed the option."""

    arguments: str = ".*"
    added: Version = ()
    removed: Version = ()


_OPTIONS: Mapping[str, Mapping[str, _Option]] = {
    "kubernetes": {
        **dict.fromkeys(("endpoint", "kubeconfig", "labels", "namespace_labels", "namespaces"), _Option(_SOME)),
        **dict.fromkeys(("apiserver_burst", "apiserver_max_inflight", "apiserver_qps"), _Option(added=(1, 14, 0))),
        "endpoint_pod_names": _Option(_NONE),
        "fallthrough": _Option(),
        "ignore": _Option(),
        "multicluster": _Option(added=(1, 12, 2)),
        "noendpoints": _Option(_NONE),
        "pods": _Option("disabled|insecure|verified"),
        "resyncperiod": _Option(removed=(1, 7, 0)),
        "startup_timeout": _Option(added=(1, 12, 3)),
        "tls": _Option(r"\S+ \S+ \S+"),
        "transfer": _Option(removed=(1, 8, 0)),
        "ttl": _Option(r"\d+( .*)?"),
        "upstream": _Option(removed=(1, 7, 0)),
        "zonal": _Option(added=(1, 14, 7)),
    },
    "forward": {
        "doh_method": _Option(added=(1, 14, 5)),
        "except": _Option(_SOME),
        "expire": _Option(_DURATION),
        "failfast_all_unhealthy_upstreams": _Option(added=(1, 12, 1)),
        "failover": _Option(added=(1, 13, 0)),
        "force_tcp": _Option(_NONE),
        "health_check": _Option(f"({_DURATION})( .*)?"),
        "max_age": _Option(added=(1, 14, 3)),
        "max_concurrent": _Option(_NUMBER, added=(1, 6, 8)),
        "max_connect_attempts": _Option(added=(1, 13, 2)),
        "max_fails": _Option(_NUMBER),
        "max_idle_conns": _Option(added=(1, 14, 1)),
        "next": _Option(_SOME, added=(1, 11, 4)),
        "next_on_nodata": _Option(added=(1, 14, 4)),
        "policy": _Option("random|round_robin|sequential"),
        "prefer_udp": _Option(_NONE),
        "read_timeout": _Option(added=(1, 14, 5)),
        "resolver": _Option(added=(1, 14, 4)),
        "source_address": _Option(added=(1, 14, 6)),
        "tls": _Option(),
        "tls_servername": _Option(_SOME),
    },
    "cache": {
        **dict.fromkeys(("denial", "success"), _Option(r"-?\d+( \d+)*")),
        "disable": _Option("(denial|success)( .*)?", added=(1, 9, 4)),
        "keepttl": _Option(added=(1, 10, 1)),
        "prefetch": _Option(r"\d+( .*)?"),
        "serve_stale": _Option(added=(1, 6, 6)),
        "serve_stale_policy": _Option(added=(1, 14, 7)),
        "servfail": _Option(_DURATION, added=(1, 9, 4)),
    },
    "errors": {"consolidate": _Option(f"({_DURATION}) .+"), "stacktrace": _Option(added=(1, 9, 3))},
    "health": {"lameduck": _Option(_DURATION)},
    "log": {"class": _Option("((all|denial|error|success) ?)+")},
}


def parse_version(tag: str) -> Version:
    """Parse an image tag such as "v1.11.4-eksbuild.2". Return `LATEST` if it names no CoreDNS 1.x release."""
    match = re.match(r"v?(1)\.(\d+)\.(\d+)", tag)
    return tuple(map(int, match.groups())) if match else LATEST


def setup_problems(block: ServerBlock, version: Version) -> Iterator[CorefileProblem]:
    """Yield the errors that the plugins of a release report for a server block at start-up."""
    for plugin in (*_SINGLE_USE, *(["forward"] if version < _FORWARD_REPEATS_SINCE else [])):
        uses = block.all(plugin)
        for repeat in uses[1:]:
            yield CorefileProblem(
                repeat.position, f"{plugin} may be used once per server block; first use: {uses[0].position}"
            )
    for directive in block.directives:
        for line in directive.block if directive.name in _OPTIONS else ():
            if not line.name.startswith("{") and (problem := _option_problem(directive.name, line, version)):
                yield problem


def _option_problem(plugin: str, line: Directive, version: Version) -> CorefileProblem | None:
    option, arguments = _OPTIONS[plugin].get(line.name), " ".join(line.arguments)
    subject = f"option {line.name!r} of {plugin}"
    if option is None:
        text = f"unknown {subject}{did_you_mean(line.name, _OPTIONS[plugin])}"
        return CorefileProblem(line.position, text, fatal=version <= LATEST)  # a later release may have added it
    if option.removed and version >= option.removed:
        return CorefileProblem(line.position, f"{subject} was removed in CoreDNS {_format_version(option.removed)}")
    if version < option.added:
        return CorefileProblem(
            line.position, f"{subject} needs CoreDNS {_format_version(option.added)}, not {_format_version(version)}"
        )
    if "{" in arguments:  # substituted from the server's environment
        return None
    if not re.fullmatch(option.arguments, arguments):
        return CorefileProblem(
            line.position, f"{subject} " + (f"does not take {arguments!r}" if arguments else "needs a value")
        )
    if line.name == "ttl" and int(line.arguments[0]) > _MAX_TTL_S:
        return CorefileProblem(line.position, f"{subject} is above {_MAX_TTL_S}")
    return None


def _format_version(version: Version) -> str:
    return ".".join(map(str, version))
