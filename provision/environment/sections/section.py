"""The base model of the environment file's sections."""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict


class Section(BaseModel):
    """An immutable mapping that rejects unknown keys."""

    model_config = ConfigDict(extra="forbid", frozen=True)
