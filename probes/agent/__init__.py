r"""The probe agent: a program that is sent to a pod over exec, runs network probes there and reports them as JSON.

It needs Python 3.8 or later on Linux, uses only the standard library and writes no files. CAP_NET_RAW is needed for
captures, raw packets, and ICMP outside `ping_group_range`. runtime/agent_bundle.py sends the modules, which
import each other as `from MODULE import NAME`, and use `typing` and `messages` only in annotations.

Request, on stdin after a line with its length (exec before v5 cannot close stdin):

    {"deadline": seconds, "control": [address, port, identity] or null, "operations": [{"op": name, ...}, ...]}

With the key "enter", an IPv4 address, the request runs in the network namespace of the pod that has this address.

Response, on stdout after `\x1eRESULT <length> `:

    {"operations": [result, ...], "control_failure": reason or ""}

After an unexpected exception, the agent writes `\x1eBUG ` and a `messages.AgentBug` instead, and exits with 1.

`multiplexer` carries many such exchanges over one exec stream.

Operations run in order; one that fails yields {"error": text} and does not stop the others. `control` is the pod's own
listener, which is probed before and after them as a positive control. `run.OPERATIONS` maps each name to the function
that documents its keys, and `probes.messages` has their types. Durations are in seconds;
a `deadline` parameter is a value of `time.monotonic`.
"""
