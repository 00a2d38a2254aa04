"""Build the agent's operations: `ops.read(files=[...])` takes the keys of a `ReadRequest` and yields a `ReadResult`."""

from collections.abc import Callable, Mapping
from typing import Any, cast

from meshproof.kube.errors import ProbeError
from meshproof.probes import messages


class Operation[Result_co](dict[str, Any]):
    """An operation as it is sent to the agent. The type parameter is that of its result."""


class OperationType[**Keys, Result_co]:
    """One kind of probe agent operation: its name, and the types of its request and its result."""

    def __init__(
        self, name: str, request_type: Callable[Keys, Mapping[str, object]], result_type: Callable[..., Result_co]
    ) -> None:
        self.name = name
        self.request_type = request_type
        self.result_type = result_type

    def __call__(self, *args: Keys.args, **keys: Keys.kwargs) -> Operation[Result_co]:
        """Build an operation of this type to send to the agent. The arguments are the fields of its request."""
        return Operation({"op": self.name, **self.request_type(*args, **keys)})

    def result(self, response: messages.Response) -> Result_co:
        """Return the result in the response to an operation of this type. Raises ProbeError if it failed."""
        if "error" in response:
            raise ProbeError(response["error"])
        return cast(Result_co, response)


authenticate = OperationType("authenticate", messages.AuthenticateRequest, messages.HandshakesResult)
capture = OperationType("capture", messages.CaptureRequest, messages.CaptureState)
check = OperationType("check", messages.DaemonRequest, messages.DaemonState)
clock = OperationType("clock", messages.ClockRequest, messages.ClockResult)
counters = OperationType("counters", messages.DaemonRequest, messages.DaemonState)
dial = OperationType("dial", messages.DialRequest, messages.DialResult)
dns = OperationType("dns", messages.DnsRequest, messages.DnsResult)
flow_loss = OperationType("flow_loss", messages.FlowLossRequest, messages.FlowLossResult)
flow_routes = OperationType("flow_routes", messages.FlowRoutesRequest, messages.FlowRoutesResult)
forwarding_table = OperationType("forwarding_table", messages.ForwardingTableRequest, messages.ForwardingTableResult)
half_open = OperationType("half_open", messages.HalfOpenRequest, messages.HalfOpenResult)
heartbeat = OperationType("heartbeat", messages.HeartbeatRequest, messages.HeartbeatState)
hold = OperationType("hold", messages.HoldRequest, messages.HoldResult)
hold_idle = OperationType("hold_idle", messages.HoldIdleRequest, messages.IdleState)
kernel = OperationType("kernel", messages.KernelRequest, messages.KernelResult)
link_mtus = OperationType("link_mtus", messages.LinkMtusRequest, messages.LinkMtusResult)
listen = OperationType("listen", messages.ListenRequest, messages.ListenerState)
listen_ports = OperationType("listen_ports", messages.ListenRequest, messages.PortListenerState)
mtu = OperationType("mtu", messages.MtuRequest, messages.MtuResult)
payloads = OperationType("payloads", messages.PayloadsRequest, messages.PayloadsResult)
port_scan = OperationType("port_scan", messages.PortScanRequest, messages.PortScanResult)
probe = OperationType("probe", messages.ProbeRequest, messages.ProbeResult)
read = OperationType("read", messages.ReadRequest, messages.ReadResult)
resolve = OperationType("resolve", messages.ResolveRequest, messages.ResolveResult)
route_get = OperationType("route_get", messages.RouteGetRequest, messages.RouteGetResult)
send = OperationType("send", messages.SendRequest, messages.SendResult)
stop = OperationType("stop", messages.DaemonRequest, messages.DaemonState)
take_counters = OperationType("take_counters", messages.DaemonRequest, messages.PortListenerState)
tls = OperationType("tls", messages.TlsRequest, messages.HandshakesResult)
transfer = OperationType("transfer", messages.TransferRequest, messages.TransferResult)
wait_marks = OperationType("wait_marks", messages.WaitMarksRequest, messages.ListenerState)
watch = OperationType("watch", messages.WatchRequest, messages.WatchResult)

# These operations return the state of whichever daemon they address.
check_heartbeat = OperationType("check", messages.DaemonRequest, messages.HeartbeatState)
check_idle = OperationType("check", messages.DaemonRequest, messages.IdleState)
listener_counters = OperationType("counters", messages.DaemonRequest, messages.ListenerState)
stop_capture = OperationType("stop", messages.DaemonRequest, messages.CaptureState)
