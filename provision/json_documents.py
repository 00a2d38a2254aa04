"""Parse concatenated JSON documents, such as the output of several commands."""

import json
from collections.abc import Iterator
from typing import Any


def json_documents(text: str) -> Iterator[Any]:
    """Yield each of the concatenated JSON documents in `text`. Raises `ValueError` on invalid JSON."""
    decoder, offset = json.JSONDecoder(), 0
    while rest := len(text[offset:].lstrip()):
        document, offset = decoder.raw_decode(text, len(text) - rest)
        yield document
