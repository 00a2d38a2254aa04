DB-FORM-004 test_database_pods_can_start_again: supplementary
DB-FORM-004 test_no_database_container_crashes: supplementary
DB-FORM-004 test_ready_pods_accept_connections: supplementary
DB-FORM-009 test_all_nodes_run_one_version: needs database-workload
DB-SURV-001 test_failover_after_pod_loss: disruptive
DB-SURV-002 test_failover_after_partition: disruptive
DB-SURV-003 test_isolated_region_accepts_no_writes: disruptive
DB-SURV-004 test_regions_rejoin_automatically: disruptive
DB-SURV-005 test_no_acknowledged_write_is_lost: disruptive
DB-SURV-006 test_quorum_loss_stops_writes_without_data_loss: disruptive
DB-SURV-007 test_recovery_from_pod_loss_in_every_region: disruptive
DB-SURV-008 test_sessions_survive_control_plane_outage: disruptive
DB-SURV-009 test_sessions_survive_routing_restart: disruptive
DB-SURV-010 test_healthy_regions_do_not_restart: disruptive
DB-SURV-011 test_failover_from_primary_region: disruptive
DB-SURV-013 test_graceful_shutdown: disruptive
DB-SURV-014 test_clients_fail_over_to_remote_region: disruptive
MESH-CP-001 test_cni_pods_can_start_again: supplementary
MESH-CP-001 test_no_cni_container_crashes: supplementary
MESH-CP-005 test_datastores_reject_unauthorized_clients: may_need node-probes
MESH-CP-006 test_certificates_verify: needs cilium-agents, may_need node-probes
MESH-CP-006 test_served_certificates_are_current: supplementary, needs cilium
MESH-CP-010 test_other_clusters_stay_connected: disruptive, needs cilium, needs cni-agents, needs cni-disruption
MESH-CP-010 test_traffic_continues_during_outage: disruptive, needs cni-disruption
MESH-CP-011 test_ipcache_converges_after_recovery: disruptive, needs cilium, needs cni-agents, needs cni-disruption
MESH-CP-011 test_new_pod_is_reachable_after_recovery: disruptive, needs bgp, needs cni-disruption
MESH-CP-012 test_mesh_endpoints_are_open: needs node-probes
MESH-CP-015 test_agents_reach_all_nodes: needs cilium, needs cilium-agents
MESH-CP-015 test_all_sessions_are_established: needs bgp
MESH-CP-018 test_deleted_backend_is_withdrawn: supplementary, needs cilium-agents
MESH-CP-018 test_global_services_span_clusters: supplementary
NET-DNS-004 test_dns_pods_can_start_again: supplementary
NET-DNS-006 test_database_names_resolve: needs database-pods
NET-DNS-007 test_short_names_resolve_inside_database_pods: needs database-pods
NET-DNS-009 test_not_ready_pods_are_published: needs database-pods
NET-DNS-011 test_recreated_pod_resolves_to_new_ip: disruptive, needs database-pods
NET-DNS-014 test_resolution_survives_server_loss: disruptive, needs dns-disruption
NET-DNS-015 test_local_names_survive_remote_dns_outage: disruptive, needs dns-disruption
NET-DNS-016 test_forwarding_survives_server_restart: disruptive, needs dns-disruption
NET-DNS-017 test_dns_is_not_exposed_to_internet: needs outside
NET-MTU-002 test_security_groups_allow_pmtu_discovery: supplementary, needs cloud-network
NET-MTU-004 test_packets_between_clusters_are_encapsulated: supplementary, needs node-probes, needs packet-capture
NET-MTU-009 test_external_tunnel_packets_reach_no_pod: needs node-probes, needs outside
NET-MTU-010 test_large_rows_cross_between_regions: needs database
NET-POD-004 test_policy_admits_translated_sources: supplementary, needs database-pods
NET-POD-011 test_pod_ip_is_released_and_reused: exclusive
NET-POL-001 test_pods_without_a_role_connect: needs policy
NET-POL-003 test_selectors_are_satisfiable: needs policy
NET-POL-004 test_every_selector_matches_something: needs policy
NET-POL-005 test_database_pods_reach_peers_and_dependencies: needs policy
NET-POL-007 test_undeclared_ports_are_denied: needs policy
NET-POL-009 test_database_pods_reach_dns: needs policy
NET-POL-011 test_undeclared_ingress_is_denied: needs policy
NET-POL-012 test_declared_clients_reach_sql: needs policy
NET-POL-013 test_undeclared_egress_is_denied: needs policy
NET-POL-014 test_no_database_is_left_out: supplementary
NET-POL-015 test_policy_applies_to_changed_pods: needs policy
NET-POL-016 test_remote_endpoints_are_known: needs policy
NET-POL-017 test_policy_deletion_restores_connectivity: disruptive, needs policy, needs disruption
NET-POL-019 test_selectors_name_their_cluster_and_namespace: needs policy
NET-POL-022 test_policies_pass_dry_run: needs policy
NET-ROUTE-004 test_clustermesh_apiserver_is_redundant: needs cilium
NET-ROUTE-004 test_clusters_have_several_addresses_of_a_node_port: needs cilium
NET-ROUTE-004 test_reflectors_are_redundant: needs bgp
NET-ROUTE-005 test_agents_are_healthy: needs cilium
NET-ROUTE-005 test_ibgp_sessions_are_established: needs bgp
NET-ROUTE-006 test_agents_are_connected_to_remote_clusters: supplementary, needs cilium, needs cilium-agents
NET-ROUTE-006 test_ebgp_sessions_are_established: needs bgp
NET-ROUTE-006 test_nodes_receive_updates_of_remote_clusters: needs cilium
NET-ROUTE-007 test_peer_ips_are_current: needs bgp
NET-ROUTE-007 test_remote_endpoints_are_current: needs cilium, needs cilium-agents
NET-ROUTE-008 test_nodes_have_routes_to_all_remote_blocks: supplementary, needs node-probes
NET-ROUTE-008 test_vpc_routes_pod_cidrs_to_nodes: supplementary, needs native-routing, needs cloud-network
NET-ROUTE-011 test_nodes_have_learned_remote_service_cidrs: supplementary, needs bgp
NET-ROUTE-011 test_nodes_have_routes_to_remote_services: needs node-probes
NET-ROUTE-014 test_traffic_between_clusters_is_not_masqueraded: needs cilium
NET-ROUTE-015 test_tunnel_peers_are_in_node_subnets: needs cilium, needs cilium-agents
NET-ROUTE-015 test_tunnels_are_accepted_from_remote_nodes_only: needs bgp
NET-ROUTE-017 test_drained_node_stays_reachable: disruptive, needs node-disruption
NET-ROUTE-017 test_ipcache_converges_within_budget: disruptive, needs cilium
NET-ROUTE-017 test_routes_converge_within_budget: disruptive, needs bgp
NET-ROUTE-018 test_best_paths_are_direct: needs cni-agents
NET-ROUTE-019 test_remote_nodes_are_synchronized: supplementary, needs cilium-agents
NET-ROUTE-020 test_identities_are_synchronized: needs cilium, needs cilium-agents
NET-ROUTE-021 test_routes_recover_after_agent_restart: disruptive, needs cni-disruption
NET-UNDR-006 test_security_groups_allow_ping: supplementary, needs cloud-network
NET-UNDR-008 test_peering_loss_disconnects_only_its_pair: disruptive
NET-UNDR-010 test_host_policy_allows_tunnel: supplementary, needs bgp, needs probe-pods
NET-UNDR-010 test_security_groups_allow_tunnel: supplementary, needs cloud-network, needs node-probes
NET-UNDR-010 test_underlay_carries_tunnel_packets: needs node-probes
NET-UNDR-011 test_pods_reach_the_mesh_control_plane: supplementary, needs federation
NET-UNDR-011 test_required_ports_are_unfiltered: needs node-probes
NET-UNDR-011 test_security_groups_allow_required_ports: supplementary, needs cloud-network, needs node-probes
NET-UNDR-012 test_administrator_reaches_ssh_and_api: may_need node-shell
NET-UNDR-014 test_internal_ports_are_closed_to_internet: needs outside
NET-UNDR-014 test_security_groups_deny_internet: supplementary, needs cloud-network
NET-UNDR-014 test_tunnels_are_closed_to_internet: needs node-probes, needs outside, needs packet-capture
NET-UNDR-017 test_ip_forwarding_is_persistent: may_need node-shell
