"""Generate the JSON schema of the environment file, for completion and validation in editors (`make schema`)."""

import json
from datetime import timedelta
from pathlib import Path
from typing import Any

from pydantic.json_schema import GenerateJsonSchema, NoDefault

from meshproof.model.plan import UnderlayPlan
from meshproof.model.section import Section, adapter
from meshproof.model.values import serialize_duration, serialize_port_range
from meshproof.provision.environment.model import Environment

SCHEMA_FILE = Path(__file__).resolve().parents[2] / "docs/reference/environment.schema.json"


class _FileSchema(GenerateJsonSchema):
    """A JSON schema generator that writes default values in the environment file's notation."""

    def get_default_value(self, schema: Any) -> Any:
        """Return a key's default for the JSON schema; NoDefault for a whole section or an empty list."""
        default = super().get_default_value(schema)
        return NoDefault if default == () or isinstance(default, Section) else default

    def encode_default(self, dft: Any) -> Any:
        """Encode durations as "30s" rather than ISO 8601, and single ports as numbers."""
        if isinstance(dft, timedelta):
            return serialize_duration(dft)
        if dft == UnderlayPlan().open_ports:
            return [serialize_port_range(ports) for ports in dft]
        return super().encode_default(dft)


def schema_text() -> str:
    """Return the JSON schema of the environment file as text, which is the content of `SCHEMA_FILE`."""
    schema = {"$schema": "https://json-schema.org/draft/2020-12/schema"} | adapter(Environment).json_schema(
        schema_generator=_FileSchema
    )
    return json.dumps(schema, indent=2) + "\n"


if __name__ == "__main__":
    SCHEMA_FILE.write_text(schema_text())
