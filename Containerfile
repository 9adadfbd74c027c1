# One image for the federation, regions, agents and pilots:
#
#     podman build -t intertie .        (or: docker build -f Containerfile -t intertie .)
#
# Tasks without an image of their own see the programs of this image.
ARG BASE=docker.io/library/python:3.15-slim-bookworm
FROM ${BASE}

RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        ca-certificates catatonit crun haproxy nftables rclone skopeo slirp4netns \
        busybox-static dropbear-bin libnss-wrapper openssh-sftp-server rsync sshfs \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 7443 --create-home intertie \
    && python3 -m venv /opt/intertie
ENV PATH=/opt/intertie/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

# Install the dependencies with empty packages first, so that a change of the code reuses this layer.
WORKDIR /usr/src/intertie
COPY pyproject.toml ./
COPY client/pyproject.toml client/
COPY tools/constraints.txt ./
RUN mkdir client/intertie serverlib federation regional edge_agent servercli twin devcluster \
    && touch README.md client/README.md \
    && pip install --no-cache-dir --constraint constraints.txt ./client '.[postgres,stacks]'
COPY README.md LICENSE ./
COPY client client
COPY serverlib serverlib
COPY federation federation
COPY regional regional
COPY edge_agent edge_agent
COPY servercli servercli
COPY twin twin
COPY devcluster devcluster
RUN pip install --no-cache-dir --no-deps --force-reinstall ./client .

WORKDIR /home/intertie
USER 7443:7443
ENTRYPOINT ["catatonit", "--", "intertie"]
CMD ["--help"]
