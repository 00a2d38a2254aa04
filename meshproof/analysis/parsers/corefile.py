"""Parse a CoreDNS Corefile into server blocks and directives, resolving imports.

The grammar is that of the Caddyfile. Unlike CoreDNS, the parser recovers from errors and reports all of them.
`meshproof.analysis.dns.coredns` interprets the directives.
"""

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from ipaddress import ip_network

from meshproof.model.suggestions import did_you_mean

PLUGINS = frozenset(
    re.findall(
        r"\w+",
        """
        acl any auto autopath azure bind bufsize cache cancel chaos clouddns debug dns64 dnslkg dnssec dnstap erratic
        errors etcd file forward geoip grpc grpc_server header health hosts https https3 k8s_external kubernetes
        loadbalance local log loop metadata minimal multicluster multisocket nomad nsid on pprof prometheus proxyproto
        quic ready reload rewrite root route53 secondary shed sign siit template timeouts tls trace transfer tsig view
        whoami
        alternate fanout k8s_gateway kubernetai ocp_dnsnameresolver records redisc unbound
        """,
    )
)
"""Valid directives: the built-in plugins and common external ones."""

PORTS: Mapping[str, int] = {"dns": 53, "tls": 853, "quic": 853, "https": 443, "https3": 443, "grpc": 443}
"""Default ports of the schemes."""

IMPORT_LIMIT = 1000
"""Beyond this number of imports, an import cycle is assumed."""

CONFIG_DIRS = ("", ".", "/etc/coredns")
"""Import directories that refer to the mount of ConfigMap `coredns`."""

CUSTOM_DIR = "custom"
"""The subdirectory in which k3s and AKS mount ConfigMap `coredns-custom`."""

_KUBELET_DATA_DIR = "..data"
"""The directory that the kubelet creates in every ConfigMap volume."""

_TOKEN = re.compile(r'"((?:[^"\\]|\\.)*)("?)|(#[^\n]*)|(\n)|([^\s"#][^\s#]*)')
"""Groups: quoted text, closing quote, comment (which may start inside a word), newline, word."""

BYTE_ORDER_MARK = "\ufeff"

_ATTACHED_BRACE = re.compile(r"(?P<word>[^{}]+)(?P<brace>[{}])")
_OPEN, _CLOSE = "{", "}"


@dataclass(frozen=True)
class Position:
    """A file name and a 1-based line number."""

    file: str
    line: int

    def __str__(self) -> str:
        """Format as "coredns/Corefile:12"."""
        return f"{self.file}:{self.line}"


@dataclass(frozen=True)
class Token:
    """A lexical token. Quoted braces are ordinary text."""

    text: str
    position: Position
    quoted: bool = False
    attached: bool = False
    """An opening brace attached to the preceding word, which CoreDNS treats as part of that word."""

    @property
    def opens(self) -> bool:
        """Whether the token opens a block."""
        return self.text == _OPEN and not self.quoted

    @property
    def closes(self) -> bool:
        """Whether the token closes a block."""
        return self.text == _CLOSE and not self.quoted


@dataclass(frozen=True)
class CorefileProblem:
    """An error or warning in a Corefile.

    Attributes:
        fatal: CoreDNS fails to start or, on reload, keeps its previous configuration.
        may_be_plugin: the directive resembles none that is known, so a custom build of CoreDNS may have it.
    """

    position: Position
    text: str
    fatal: bool = True
    may_be_plugin: bool = False

    def __str__(self) -> str:
        """Format as "FILE:LINE: TEXT"."""
        return f"{self.position}: {self.text}"


@dataclass(frozen=True)
class Directive:
    """A plugin directive or option with its arguments and nested block."""

    name: str
    arguments: tuple[str, ...]
    position: Position
    block: tuple[Directive, ...] = ()

    def option(self, name: str) -> Directive | None:
        """Return the first option with this name, if any."""
        return next((line for line in self.block if line.name == name), None)


@dataclass(frozen=True)
class ServerAddress:
    """A server block address, SCHEME://ZONE:PORT, with the zone normalized."""

    scheme: str
    zone: str
    port: int
    position: Position


@dataclass(frozen=True)
class ServerBlock:
    """A server block: its addresses and plugin directives."""

    addresses: tuple[ServerAddress, ...]
    directives: tuple[Directive, ...]
    position: Position

    @property
    def zones(self) -> tuple[str, ...]:
        """The distinct zones of the block."""
        return tuple(dict.fromkeys(address.zone for address in self.addresses))

    def all(self, name: str) -> tuple[Directive, ...]:
        """Return the directives with this name, in file order."""
        return tuple(directive for directive in self.directives if directive.name == name)

    def first(self, name: str) -> Directive | None:
        """Return the first directive with this name, if any."""
        return next(iter(self.all(name)), None)


@dataclass(frozen=True)
class Corefile:
    """A parsed Corefile with imports resolved, and its problems.

    Attributes:
        unread: the imports that could not be resolved and the rules that are not modeled.
        port: the port on which the server receives the queries of pods.
    """

    blocks: tuple[ServerBlock, ...]
    problems: tuple[CorefileProblem, ...] = ()
    unread: tuple[Position, ...] = ()
    port: int = PORTS["dns"]

    @property
    def errors(self) -> tuple[CorefileProblem, ...]:
        """The fatal problems."""
        return tuple(problem for problem in self.problems if problem.fatal)


def parse_corefile(
    files: Sequence[tuple[str, str]], mounts: Sequence[tuple[str, str]] = (), default_port: int = PORTS["dns"]
) -> Corefile:
    """Parse a Corefile. Syntax errors are returned in `problems`, never raised.

    Environment variables ({$NAME}) are not expanded.

    Args:
        files: ("CONFIGMAP/KEY", text) pairs: the Corefile, then the files that it may import.
        mounts: (path, file name or "" for a directory), starting with the Corefile. By default, the import directory
            `custom` maps to ConfigMap `coredns-custom`.
        default_port: the value of CoreDNS's flag `-dns.port`, for plain DNS addresses without a port.
    """
    if not files:
        return Corefile(())
    return _Parser(files, mounts, default_port).corefile()


def tokenize(file: str, text: str, problems: list[CorefileProblem]) -> Iterator[Token]:
    """Yield the tokens of a file and append lexical errors to `problems`. Trailing braces are split off words."""
    line = 1
    for quoted, quote, comment, end, word in _TOKEN.findall(text.removeprefix(BYTE_ORDER_MARK)):
        position = Position(file, line)
        if end:
            line += 1
        elif word and (attached := _ATTACHED_BRACE.fullmatch(word)):
            if attached["brace"] == _CLOSE:
                text = f"the brace in {word!r} is part of the word: it must be on its own line"
                problems.append(CorefileProblem(position, text))
            yield Token(attached["word"], position)
            yield Token(attached["brace"], position, attached=attached["brace"] == _OPEN)
        elif word:
            yield Token(word, position)
        elif not comment:
            if not quote:
                problems.append(CorefileProblem(position, "unterminated quote"))
            yield Token(quoted.replace('\\"', '"'), position, quoted=True)
            line += quoted.count("\n")


@dataclass
class _Parser:
    """A recursive descent parser with error recovery."""

    files: Sequence[tuple[str, str]]
    mounts: Sequence[tuple[str, str]]
    default_port: int
    problems: list[CorefileProblem] = field(default_factory=list)
    snippets: dict[str, list[Token]] = field(default_factory=dict)
    imports: int = 0
    closed: Position | None = None
    """The closing brace of the last server block, reported if directives follow it."""

    recovering: bool = False
    """Directives were found outside a block, so the next unmatched closing brace is no separate error."""

    unread: list[Position] = field(default_factory=list)

    def corefile(self) -> Corefile:
        name, text = self.files[0]
        self._tokens = list(tokenize(name, text, self.problems))
        self._next = 0
        blocks: list[ServerBlock] = []
        while self._next < len(self._tokens):
            block = self._top_level(first=not blocks)
            blocks += [block] if block else []
        self._check_duplicate_zones(blocks)
        order = {file: number for number, (file, _) in enumerate(self.files)}
        problems = sorted(
            dict.fromkeys(self.problems),
            key=lambda problem: (order.get(problem.position.file, 0), problem.position.line),
        )
        return Corefile(tuple(blocks), tuple(problems), tuple(self.unread))

    def _peek(self) -> Token | None:
        return self._tokens[self._next] if self._next < len(self._tokens) else None

    def _take(self) -> Token:
        self._next += 1
        return self._tokens[self._next - 1]

    def _line(self) -> list[Token]:
        """Return the remaining tokens of the line without consuming them."""
        end = self._next
        while end < len(self._tokens) and self._tokens[end].position == self._tokens[self._next].position:
            end += 1
        return self._tokens[self._next : end]

    def _fail(self, position: Position, text: str) -> None:
        self.problems.append(CorefileProblem(position, text))

    def _warn(self, position: Position, text: str) -> None:
        self.problems.append(CorefileProblem(position, text, fatal=False))

    def _top_level(self, *, first: bool) -> ServerBlock | None:
        """Parse one top-level item: a server block, a snippet, an import or a stray line."""
        token = self._tokens[self._next]
        if token.closes:
            self._take()
            if not self.recovering and self._peek():
                self._fail(token.position, "unmatched closing brace")
            elif not self.recovering:
                text = "unmatched closing brace: CoreDNS parses it as a zone and will reject any block added below it"
                self._warn(token.position, text)
            self.recovering = False
            return None
        if token.text == "import":
            self._import()
            return None
        if token.opens:
            self._take()
            self._fail(token.position, "server block without an address")
            self._directives(token.position)
            return None
        words = self._address_words()
        following = self._peek()
        if following is None or not following.opens:
            if not first or words[0].text in PLUGINS:
                self._skip_stray_line(words)
                return None
            return ServerBlock(self._addresses(words), self._directives(None), token.position)
        if following.attached:
            text = f"the brace in {words[-1].text + _OPEN!r} is parsed as part of the zone name: add a space before it"
            self._warn(following.position, text)
            words[-1] = replace(words[-1], text=words[-1].text + _OPEN)
        opened = self._take().position
        if len(words) == 1 and (snippet := re.fullmatch(r"\((.+)\)", words[0].text)):
            self._define_snippet(snippet[1], words[0].position, opened)
            return None
        return ServerBlock(self._addresses(words), self._directives(opened), token.position)

    def _address_words(self) -> list[Token]:
        """Consume tokens up to a brace or the end of the line. A trailing comma continues the line."""
        words = [self._take()]
        while (token := self._peek()) and not token.opens:
            if token.position != words[-1].position and not words[-1].text.endswith(","):
                break
            words.append(self._take())
        if words[-1].text.endswith(","):
            self._fail(words[-1].position, "expected an address after the comma")
        return words

    def _skip_stray_line(self, words: list[Token]) -> None:
        name, position = words[0].text, words[0].position
        if not self.recovering:
            reason = " or lacks an opening brace"
            if name in PLUGINS:
                reason = f": the brace at {self.closed} closes the block too early" if self.closed else ""
            self._fail(position, f"{name!r} is outside a server block{reason}")
        self.recovering = self.recovering or name in PLUGINS
        if (token := self._peek()) and token.opens:
            self._nested(self._take().position)

    def _addresses(self, words: Iterable[Token]) -> tuple[ServerAddress, ...]:
        named = [(word.text.removesuffix(","), word.position) for word in words]
        return tuple(address for name, position in named if name for address in self._address(name, position))

    def _address(self, text: str, position: Position) -> list[ServerAddress]:
        scheme, separator, rest = text.rpartition("://")
        scheme = scheme.lower() if separator else "dns"
        if scheme not in PORTS:
            warning = f"{text!r} is parsed as a zone name: unknown scheme {scheme!r}{did_you_mean(scheme, PORTS)}"
            self._warn(position, warning)
            scheme, rest = "dns", text
        host, colon, port = rest.rpartition(":")
        if port.startswith("{"):
            port = ""  # an environment variable
        elif colon and not port:
            self._fail(position, f"expected a port after the colon in {rest!r}")
        elif not port.isdigit():
            if colon and not {"/", _OPEN} & {*port}:
                self._warn(position, f"{rest!r} is parsed as a zone name: invalid port {port!r}")
            host, port = rest, ""
        elif not 0 < int(port) < 1 << 16:
            self._fail(position, f"invalid port {port!r}")
            port = ""
        if "," in host:
            self._warn(position, f"{host!r} is parsed as one zone name: a space must follow a comma")
        number = int(port or (self.default_port if scheme == "dns" else PORTS[scheme]))
        return [ServerAddress(scheme, zone, number, position) for zone in expand_zones(host)]

    def _check_duplicate_zones(self, blocks: Iterable[ServerBlock]) -> None:
        """Report duplicate addresses. Blocks with `bind` or `view` may share a zone."""
        seen: dict[tuple[str, str, int], Position] = {}
        for block in blocks:
            if block.first("bind") or block.first("view"):
                continue
            for address in block.addresses:
                previous = seen.setdefault((address.scheme, address.zone, address.port), address.position)
                if previous is not address.position:
                    zone = f"{address.zone}:{address.port}"
                    self._fail(address.position, f"zone {zone} is already defined at {previous}")

    def _directives(self, opened: Position | None) -> tuple[Directive, ...]:
        """Parse the body of a server block. `opened` is None for a single-block file without braces."""
        directives: list[Directive] = []
        while token := self._peek():
            if token.closes:
                self._close(directives)
                self.closed = token.position
                return tuple(directives)
            if opened and self._begins_server_block():
                self._fail(opened, f"block is not closed before the server block at {token.position}")
                return tuple(directives)
            if token.text == "import":
                self._import()
                continue
            directive = self._directive()
            if directive.name not in PLUGINS and not directive.name.startswith("{"):
                suggestion = did_you_mean(directive.name, PLUGINS)
                text = f"unknown directive {directive.name!r}{suggestion}"
                self.problems.append(CorefileProblem(directive.position, text, may_be_plugin=not suggestion))
            directives.append(directive)
        if opened:
            self._fail(opened, "unclosed block")
        return tuple(directives)

    def _nested(self, opened: Position) -> tuple[Directive, ...]:
        directives: list[Directive] = []
        while token := self._peek():
            if token.closes:
                self._close(directives)
                return tuple(directives)
            if self._begins_server_block():
                break
            if token.text == "import" and not token.quoted:
                self._import()
            else:
                directives.append(self._directive())
        self._fail(opened, "unclosed block")
        return tuple(directives)

    def _directive(self) -> Directive:
        head = self._take()
        arguments: list[str] = []
        while (token := self._peek()) and token.position == head.position and not (token.opens or token.closes):
            arguments.append(self._take().text)
        token = self._peek()
        if token and token.attached:
            word = [head.text, *arguments][-1] + _OPEN
            self._fail(token.position, f"the brace in {word!r} is part of the word: add a space before it")
        block = self._nested(self._take().position) if token and token.opens else ()
        return Directive(head.text, tuple(arguments), head.position, block)

    def _close(self, lines: Sequence[Directive]) -> None:
        brace = self._take()
        if lines and lines[-1].position == brace.position and not lines[-1].block:
            self._fail(brace.position, "the closing brace must be on its own line")

    def _begins_server_block(self) -> bool:
        """Return whether the next line looks like a server block header, which indicates an unclosed block."""
        line = self._line()
        previous = self._tokens[self._next - 1] if self._next else None
        starts = previous is None or previous.position != line[0].position
        zone = not line[0].quoted and line[0].text not in PLUGINS and re.search(r"[.:]", line[0].text)
        return bool(starts and line[-1].opens and zone)

    def _define_snippet(self, name: str, position: Position, opened: Position) -> None:
        depth, words = 1, list[Token]()
        while token := self._peek():
            depth += token.opens - token.closes
            self._take()
            if not depth:
                break
            words.append(token)
        if depth:
            self._fail(opened, "unclosed snippet")
        if name in self.snippets:
            self._fail(position, f"snippet {name!r} is already defined")
        self.snippets[name] = words

    def _import(self) -> None:
        """Replace an import line with the imported tokens."""
        start = self._next
        head, *rest = self._line()
        self._next += 1 + len(rest)
        self.imports += 1
        words: list[Token] = []
        if self.imports > IMPORT_LIMIT:
            if self.imports == IMPORT_LIMIT + 1:
                self._fail(head.position, f"import cycle: more than {IMPORT_LIMIT} imports")
        elif not rest:
            self._fail(head.position, "import needs a snippet or file")
        elif len(rest) > 1:
            self._fail(head.position, "import takes one snippet or file")
        elif rest[0].text in self.snippets:
            words = self.snippets[rest[0].text]
        else:
            for name, text in self._files(rest[0].text, head.position):
                words += tokenize(name, text, self.problems)
        self._tokens[start : self._next] = words
        self._next = start

    def _glob(self, pattern: str) -> list[tuple[str, str]] | None:
        """Return (name, text) of each file that matches an `import` pattern; None if its directory is unknown."""
        if pattern.startswith("{"):
            return None
        if self.mounts:
            path = posixpath.normpath(posixpath.join(posixpath.dirname(self.mounts[0][0]), pattern))
            folder, texts = posixpath.dirname(path), dict(self.files[1:])
            siblings = sorted(
                (at, file) for at, file in self.mounts if file in texts and posixpath.dirname(at) == folder
            )
            matches = [(file, texts[file]) for at, file in siblings if fnmatchcase(at, path)]
            return matches if matches or (folder, "") in self.mounts else None
        folder, _, name = pattern.rpartition("/")
        custom = folder.rpartition("/")[2] == CUSTOM_DIR
        if not custom and folder not in CONFIG_DIRS:
            return None
        config_map = "coredns-custom" if custom else "coredns"
        return sorted(file for file in self.files[1:] if fnmatchcase(file[0], f"{config_map}/{name}"))

    def _files(self, pattern: str, position: Position) -> list[tuple[str, str]]:
        name, matches = posixpath.basename(pattern), self._glob(pattern)
        if matches is None:
            self._warn(position, f"import {pattern!r} was not read: it is outside the known ConfigMaps")
            self.unread.append(position)
            return []
        if name.count("*") > 1:
            self._fail(position, f"{pattern!r} has more than one wildcard")
        elif fnmatchcase(_KUBELET_DATA_DIR, name):
            self._fail(position, f"{pattern!r} also matches directories of the ConfigMap volume: add a file extension")
        elif not matches and "*" in name:
            self._warn(position, f"import {pattern!r} matches no file")
        elif not matches:
            self._fail(position, f"snippet or file {pattern!r} not found")
        return matches


def expand_zones(text: str) -> list[str]:
    """Return the zones for the host part of an address: the name itself, or the reverse zones of a CIDR."""
    try:
        network = ip_network(text) if "/" in text else None
    except ValueError:
        network = None
    if network is None:
        return [normalize_dns_name(text)]
    bits = 8 if network.version == 4 else 4  # per label of a reverse name
    labels = max(1, -(-network.prefixlen // bits))
    host_labels = network.max_prefixlen // bits - labels
    parts = network.subnets(new_prefix=bits * labels)
    return [part.network_address.reverse_pointer.split(".", host_labels)[-1] for part in parts]


def normalize_dns_name(name: str) -> str:
    """Return the name in lower case without the trailing dot, or "." for the root."""
    return name.rstrip(".").lower() or "."
