"""The environment providers (attach, lab, provisioned), which `provision.provider` loads by name."""
