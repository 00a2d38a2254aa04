"""The environment providers (attach, lab, provisioned), which `meshproof.provision.provider` loads by name."""
