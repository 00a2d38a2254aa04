"""The add-on stage: install the CNI, DNS zones, storage, CockroachDB and network policy with kubectl and Helm."""
