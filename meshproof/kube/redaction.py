"""Mask credentials in text that is about to be printed or written.

Two kinds are recognised: values that this process has loaded (`register`), and other people's credentials by the syntax
around them. Facts pass through here too, so a pattern must never match a label, a selector or the name of a Secret.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from urllib.parse import quote

MASK = "REDACTED"

_VARIABLE = r"[A-Z0-9_]*(?:PASSWORD|PASSWD|PASSPHRASE|_PASS|SSHPASS|_PWD|SECRET|TOKEN|_KEY|CREDENTIALS|LICENSE)"
_FLAG = r"--[\w.-]*(?:password|passphrase|token|client-secret|(?:api|access|secret|certificate)-key)"
_QUOTED = r"""(?:"(?!\$)(?:[^"\\\n]|\\.)+"|'[^'\n]+')"""
_VALUE = rf"""(?:{_QUOTED}|[^\s"'$=;&][^\s"';&]*)"""
_HEADER = r"(?i:authorization|cookie|api-?key|\bx-[\w-]{0,40}(?:key|token|secret|auth))"
_FIELD = r"(?i:password|passwd|passphrase|token|secret|(?:api|access|secret|private)[_-]?key)"
_HOST = r"(?:[\w.-]{1,253}|\[[\w:]+\])"
_SERVER = rf"(?:{_HOST}:\d{{2,5}}\b|[\w-]{{1,63}}\.{_HOST}/|\d{{1,3}}(?:\.\d{{1,3}}){{3}}\b)"
_USER = r"(?<![\w/:@.%+-])[\w.%+-]{1,64}(?:@[\w.-]{1,64})?:"
_PATTERNS = tuple(
    re.compile(f"({before})({secret})")
    for before, secret in (
        (r"-----BEGIN [A-Z ]*PRIVATE KEY-----", r"(?:Proc-Type: [\w,]+|DEK-Info: [\w,-]+|[\w+/=\\\s])+"),
        (r"\b", r"eyJ[\w-]{8,}\.[\w-]{8,}\.[\w-]*"),  # JWT, RFC 7519
        (r"://[^\s/:@\"']*:", r"[^\s/\"]+(?=@)"),  # user information of a URL, RFC 3986
        # The same without a scheme: the form of Go's MySQL driver, and any that goes on with a port or a database.
        (_USER, r"[^\s\"]{1,256}(?=@(?:\w{0,12}\(|/\w+(?![\w/])))"),
        (_USER, rf"(?!\d+[,/]|//)[^\s\"]{{1,256}}(?=@(?!sha\d+:){_SERVER})"),
        (r"(?i:authorization\W{1,5}(?:Bearer|Basic)) ", r"[\w.~+/=:-]+"),
        (rf"""(?<![\w/.-])[\w-]{{0,40}}?{_HEADER}\\?["']: ?b?""", _QUOTED),  # HTTP headers in a mapping
        (rf"(?<![\w/.-])[\w-]{{0,40}}?{_HEADER}: +", rf"""{_QUOTED}|[^\s"'\\${{][^\n"'\\,}}]*"""),
        (r"\bsession=", r"[\w+/%-]{16,}=*"),  # the cookie of the DB Console
        (rf"\b{_VARIABLE}=", _VALUE),
        (rf"{_FLAG}(?:=| (?!-))", _VALUE),
        (r"(?i:password(?:=| = )|;pwd=)", _VALUE),  # libpq and ODBC connection strings
        (r"(?<!&)[?&](?i:sig|[\w-]*(?:signature|token))=", _VALUE),  # signed URL: Azure SAS, AWS SigV4
        (r"(?i:AccountKey|client_secret|secret_access_key|enterprise\.license)(?:=| = )", _VALUE),
        (r"(?m:^)[ \t]*(?:token|client-key-data): ", r"[\w.+/=-]{16,}"),  # kubeconfig
        (r"(?m:^)[ \t]*password: ", r"[^\s\"'].*"),  # etcd client configuration
        (r"\bcurl [^\n]*?(?:-u|--user) [\"']?[^\s:]+:", _VALUE),
        (r"\bsshpass (?:-\S+ |(?<=-[Pdf] )\S+ )*?-v?p ?", _VALUE),
        (r"\bplink [^\n]*?-pw ", _VALUE),
        (r"(?i:password):? ", _QUOTED),  # BIRD, SQL
        (r"(?i:password|token|secret_?access_?key|client_?secret)[\"']: ?b?", _QUOTED),  # a mapping in a log line
        (r"(?m:^)[ \t]+(?:credentials|aws_access_key|secret|password) (?=\S+(?: \S+)?\n)", r".+"),  # Corefile
    )
)
_HINTS = (
    "pass",
    "pwd",
    "secret",
    "token",
    "key",
    "credentials",
    "license",
    "eyj",
    "@",
    "sig=",
    "curl ",
    "plink ",
    "signature=",
    "auth",
    "cookie",
    "session=",
    "headers",
)
"""Strings of which every credential pattern contains one. They spare searching megabytes of facts."""

_JSON_STRING = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"')
_JSON_ARGUMENT = re.compile(rf'((?<!\\)"{_FLAG}",\s*)((?!"--){_JSON_STRING.pattern})(?=\s*[,\]])')
"""The word after a flag such as --password, in a command line that is an array."""

_HEADERS = re.compile(r"""(?m)(?<![\w-])headers\\?["']?: *\{(?:\$\{\w+\}|[^{}])*\}|^( *)headers: *(?:\n\1 +.*)+""")
_HEADER_VALUE = re.compile(rf"""([{{,\n][ \\"']*[\w-]+\\?["']?: *(?:\\")?)({_QUOTED}|[^\s"'\\$,}}][^\n"'\\,}}]*)""")
"""Matches a value among the `headers` of a sink in `cockroach start --log`. Any of them can be a credential."""

_NAME = rf"""["']?name["']?: ?["']?[\w.-]*(?:{_FIELD}|{_HEADER}|_KEY|_PASS|_PWD|LICENSE)["']?"""
_LOG_PATTERNS = (
    re.compile(rf"""((?:{_FIELD}|{_HEADER})["']\s*:\s*)({_QUOTED})"""),
    re.compile(rf"""({_NAME},?\s*["']?value["']?: ?)({_QUOTED}|[^\s"',}}]+)"""),
    re.compile(rf"""(["']value["']: ?)({_QUOTED})(?=,\s*{_NAME})"""),
)

_ORDINARY_WORD = re.compile(r".{0,7}|[a-z.-]{,15}")
_registered: set[str] = set()


def register(secret: str) -> str:
    """Remember a secret so that `redact` masks it from now on in this process, and return it unchanged.

    A value that could be an ordinary word, such as "cockroach", is not remembered. It is masked only where the
    surrounding text, such as `password=`, shows it to be a credential.
    """
    for line in map(str.strip, secret.splitlines()):
        if not _ORDINARY_WORD.fullmatch(line) and not line.startswith("-----"):
            _registered.update((line, repr(line)[1:-1], json.dumps(line)[1:-1], quote(line, safe="")))
    return secret


def register_variables(variables: Mapping[str, str]) -> None:
    """Register the environment variables that are named like credentials, unless they hold a path."""
    for name, value in variables.items():
        if is_credential_name(name) and not value.startswith("/"):
            register(value)


def is_credential_name(variable: str) -> bool:
    """Return whether the name of an environment variable shows it to be a credential."""
    return bool(re.fullmatch(_VARIABLE, variable))


def credentials_in(command: Sequence[str]) -> set[str]:
    """Return the arguments of a command line, and the parts of them, that its syntax shows to be credentials."""
    line = " ".join(command)
    parts = {match[2].strip("\"'") for pattern in _PATTERNS for match in pattern.finditer(line)}
    # An argument can hold spaces and quotes, at which a pattern stops.
    whole = {word for n, word in enumerate(command) if redact(" ".join([*command[:n], "x"])).endswith(f" {MASK}")}
    return (parts | whole) - {""}


def redact(text: str) -> str:
    """Replace each credential with `MASK`. JSON stays valid, even when nested in a JSON string."""
    known = [secret for secret in tuple(_registered) if secret in text]
    lowered = text.lower()
    if not known and not any(hint in lowered for hint in _HINTS):
        return text
    if _is_json(text):
        redacted = {literal: _redact_literal(literal) for literal in set(_JSON_STRING.findall(text))}
        return _JSON_ARGUMENT.sub(_mask, _JSON_STRING.sub(lambda match: redacted[match[0]], text))
    for secret in sorted(known, key=len, reverse=True):
        text = text.replace(secret, MASK)
    for pattern in _PATTERNS:
        text = pattern.sub(_mask, text)
    return _HEADERS.sub(lambda headers: _HEADER_VALUE.sub(_mask, headers[0]), text)


def redact_log(text: str) -> str:
    """Mask credentials in log text: as `redact` does, and also the values of fields that are named like secrets.

    This rule is for logs only, because in facts such a field name can be a harmless label key.
    """
    text = redact(text)
    for pattern in _LOG_PATTERNS:
        text = pattern.sub(_mask, text)
    return _JSON_STRING.sub(_redact_nested_document, text)


def _redact_nested_document(match: re.Match[str]) -> str:
    literal = match[0]
    return _redact_literal(literal, redact_log) if '\\"' in literal and _is_json(literal) else literal


def _mask(match: re.Match[str]) -> str:
    before, secret = match.groups()
    delimiter = secret[0] if secret.startswith(("'", '"')) else ""
    return f"{before}{delimiter}{MASK}{delimiter}"


def _is_json(text: str) -> bool:
    try:
        return isinstance(json.loads(text), dict | list | str)
    except ValueError:
        return False


def _redact_literal(literal: str, mask: Callable[[str], str] = redact) -> str:
    value = json.loads(literal)
    redacted = mask(value)
    return literal if redacted == value else json.dumps(redacted)
