"""Parse container image references."""


def image_tag(image: str) -> str:
    """Return the tag of an image reference, or ""."""
    return image.partition("@")[0].rpartition("/")[2].partition(":")[2]


def image_digest(image: str) -> str:
    """Return the digest of an image reference ("sha256:..."), or ""."""
    return image.partition("@")[2]
