"""A test bed of sites: separate hosts, installed from the wheels, with a WAN between them.

Each host has its own network, mount, PID, hostname and cgroup namespaces, Debian's /etc/hosts and a
private home directory, /srv. Each site has a router with a DNS server, and an uplink to the
internet. Nothing is connected to this machine's own network. The bed needs root.

    def test_outage(deployment: Deployment) -> None:     # the fixtures are in tests/sites
        laptop, bed = deployment.laptop, deployment.bed  # also .federation, .region and .node
        bed.set_wan(rtt_ms=400, loss=0.01)               # between any two sites
        laptop.write("hello.yaml", HELLO)
        with deployment.region.site.link.outage():
            laptop.run("intertie submit hello.yaml")
        watch = laptop.start("intertie task logs hello --follow")
        assert watch.wait() == 0 and "hello" in watch.output()
        deployment.region.service.restart()

Other layouts start from the fixture `bed`:

    lab = bed.add_site("lab", nat=True)
    head, node = lab.add_host("head"), lab.add_host("n2")    # head.example.net, n2.example.net
    node.add_interface("storage")                            # a second network
    join_region(federation, head, "lab")
    join_node(head, node)
    lab.forward(7174, head)                                  # reachable at lab.example.net:7174
    bed.set_name("fed.example.net", other.address)           # None removes the name
    head.run("mkdir small && mount -t tmpfs -o size=8m none small")

| module | content |
|---|---|
| `network` | `Bed` and `Site`: routers, NAT and DNS |
| `link` | `Link`: delay, loss, bandwidth, packet size and outages |
| `host` | `Host` and `HostProcess`: commands, files and services |
| `deployment` | the commands of docs/operate/joining.md |
| `packages` | Intertie and Debian's servers, on hosts with systemd |
| `install` | the wheels, and the environments that the hosts use |

Hosts share this machine's /usr, /tmp, clock and CPUs. A test must use only the commands and
settings that the documentation gives to users.
"""
