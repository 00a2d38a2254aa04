"""The version of meshproof, for reports, `meshproof --version` and the package metadata."""

VERSION = "0.3.0"
