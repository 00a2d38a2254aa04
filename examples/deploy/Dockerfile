# In the root of a clone: docker build -f examples/deploy/Dockerfile -t REGISTRY/meshproof:TAG .
ARG BASE=python:3.15-slim-trixie

FROM ${BASE} AS build
WORKDIR /src
COPY . .
RUN python -m venv /opt/meshproof \
    && /opt/meshproof/bin/pip install --no-cache-dir -c requirements.txt '.[aws,capture,figures]'

FROM ${BASE}
# For signatures, and for the `ssh` section of the environment file.
RUN apt-get update \
    && apt-get install -y --no-install-recommends openssh-client \
    && rm -rf /var/lib/apt/lists/* \
    && install -d -o 65534 -g 65534 /data
COPY --from=build /opt/meshproof /opt/meshproof
ENV PATH=/opt/meshproof/bin:$PATH HOME=/tmp PYTHONUNBUFFERED=1
# Numeric for runAsNonRoot; `nobody` because OpenSSH needs an entry in /etc/passwd.
USER 65534:65534
WORKDIR /data
ENTRYPOINT ["meshproof"]
CMD ["--help"]
