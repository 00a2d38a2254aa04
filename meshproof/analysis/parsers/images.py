"""Parse container image references."""


def image_tag(image: str) -> str:
    """Return the tag of an image reference, or ""."""
    return _name_and_tag(image).partition(":")[2]


def image_digest(image: str) -> str:
    """Return the digest of an image reference ("sha256:..."), or ""."""
    return image.partition("@")[2]


def is_same_image(one: str, other: str) -> bool:
    """Return whether two image references have the same digest or, if either lacks one, the same name and tag.

    The registry is ignored.
    """
    if image_digest(one) and image_digest(other):
        return image_digest(one) == image_digest(other)
    return _name_and_tag(one) == _name_and_tag(other)


def _name_and_tag(image: str) -> str:
    return image.partition("@")[0].rpartition("/")[2]
