//! The list of the tests that follow a script.

/// A test that follows a script.
pub struct Script {
    pub name: &'static str,
    /// Number of seeds in a full run.
    pub seeds: u64,
    /// Plays one seed.
    pub play: fn(u64),
}

/// A [`Script`] with the name of its function.
macro_rules! script {
    ($module:ident::$name:ident, $seeds:expr) => {
        Script {
            name: stringify!($name),
            seeds: $seeds,
            play: crate::$module::$name,
        }
    };
}

pub const SCRIPTS: &[Script] = &[
    // The longest script starts first, so that the others run beside it.
    script!(
        scale::a_large_cluster_survives_its_leader_a_zone_and_a_rollout,
        1
    ),
    script!(bootstrap::bootstrap_succeeds_although_voters_crash, 150),
    script!(bootstrap::three_nodes_form_a_cluster_in_time, 15),
    script!(bootstrap::two_halves_create_no_cluster_while_separated, 4),
    script!(
        caching::fill_leases_keep_stale_values_out_under_random_faults,
        6
    ),
    script!(caching::basic_cache_aside_serves_stale_values, 1),
    script!(
        clock_steps::replicas_stay_in_sync_through_steps_of_the_clocks,
        2
    ),
    script!(
        databases::databases_keep_their_transactions_under_random_faults,
        4
    ),
    script!(
        databases::the_first_write_of_a_database_survives_its_owner,
        3
    ),
    script!(databases::the_loss_of_a_database_is_reported, 1),
    script!(
        databases::databases_live_apart_and_move_only_when_they_must,
        2
    ),
    script!(duplicate_nodes::copied_directories_harm_nothing, 4),
    script!(
        duplicate_nodes::a_copy_replaces_an_isolated_node_after_its_lease,
        2
    ),
    script!(
        drain::a_drain_succeeds_although_the_first_replies_are_lost,
        4
    ),
    script!(drain::undrained_nodes_are_active_members_again, 4),
    script!(drain::a_node_that_stops_while_it_joins_leaves, 4),
    script!(drain::a_draining_node_keeps_its_lease, 4),
    script!(failover::a_crashed_node_is_replaced_in_time, 15),
    script!(failover::a_restarted_follower_is_replaced_in_time, 4),
    script!(failover::an_isolated_leader_is_replaced_in_time, 12),
    script!(failover::a_crashed_leader_is_replaced_in_time, 15),
    script!(gateway::a_gateway_that_wakes_up_executes_no_old_input, 16),
    script!(gateway::the_workers_of_a_dead_gateway_take_no_jobs, 4),
    script!(
        gateway::keyspace_events_arrive_once_while_nodes_fail_return_and_join,
        4
    ),
    script!(
        gateway::keyspace_events_report_an_expiry_once_although_its_slot_moves,
        2
    ),
    script!(
        gateway::keyspace_events_flow_only_from_a_subscription_to_its_end,
        2
    ),
    script!(
        gateway::keyspace_events_come_from_a_node_that_missed_the_subscription,
        4
    ),
    script!(
        gateway::keyspace_events_of_other_nodes_do_not_reach_the_client_port,
        1
    ),
    script!(
        gateway::a_gateway_that_only_lacks_its_lease_keeps_its_clients,
        4
    ),
    script!(
        gateway::a_blocked_command_blocks_again_at_the_next_owner,
        16
    ),
    script!(
        gateway::no_request_waits_for_a_process_that_has_lost_power,
        4
    ),
    script!(gateway::reads_are_repeated_in_order, 16),
    script!(
        gateway::writes_close_the_connection_after_the_earlier_replies,
        16
    ),
    script!(
        gateway::no_blocked_pop_is_repeated_if_all_writes_wait_for_replicas,
        4
    ),
    script!(gateway::busy_readers_notice_only_a_pause, 8),
    script!(
        gateway::the_last_acknowledged_write_of_a_client_that_retries_stays,
        8
    ),
    script!(
        gateway::the_input_behind_a_held_request_is_dropped_when_its_client_leaves,
        4
    ),
    script!(
        gateway::a_client_that_leaves_can_move_a_key_to_a_new_database,
        2
    ),
    script!(gateway::a_held_request_needs_the_present_permissions, 4),
    script!(
        gateway::no_write_runs_twice_or_despite_an_error_under_random_faults,
        4
    ),
    script!(
        gateway::only_a_write_that_creates_its_key_is_acknowledged_without_the_replica,
        4
    ),
    script!(
        gateway::a_client_that_retries_counts_once_when_a_replica_dies,
        4
    ),
    script!(
        gateway::elements_that_a_suspended_gateway_has_not_taken_return,
        4
    ),
    script!(gateway::requests_wait_until_their_node_has_a_lease_again, 4),
    script!(
        gateway::requests_fail_at_once_while_an_outage_outlasts_the_hold,
        2
    ),
    script!(gateway::a_read_passes_the_write_of_another_client, 2),
    script!(gateway::reads_and_writes_of_a_client_keep_their_order, 2),
    script!(gateway::a_short_stall_of_the_owner_does_not_grow, 2),
    script!(gateway::a_held_pipeline_goes_on_right_after_the_failover, 8),
    script!(gateway::a_held_write_is_dropped_when_its_client_leaves, 4),
    script!(
        gateway::a_write_that_has_waited_for_its_turn_is_dropped_when_its_client_leaves,
        4
    ),
    script!(gateway::a_slow_link_changes_no_reply, 4),
    script!(gateway::a_write_on_a_delayed_link_undoes_no_later_one, 4),
    script!(
        gateway::a_late_slot_of_a_transaction_undoes_no_later_write,
        4
    ),
    script!(gateway::a_rename_between_slots_undoes_no_later_write, 4),
    script!(
        gateway::a_write_that_is_read_before_the_close_waits_for_the_old_one,
        4
    ),
    script!(gateway::a_delayed_flush_undoes_no_later_write, 4),
    script!(
        gateway::a_rename_before_a_protocol_error_undoes_no_later_write,
        4
    ),
    script!(
        gateway::a_left_flush_delays_no_write_at_a_node_that_has_answered,
        4
    ),
    script!(
        gateway::a_write_before_a_paused_one_undoes_no_later_write,
        2
    ),
    script!(gateway::a_write_behind_a_lost_one_undoes_no_later_write, 8),
    script!(
        gateway::a_failover_of_another_slot_drops_no_waiting_write,
        4
    ),
    script!(gateway::a_write_at_a_frozen_owner_undoes_no_later_one, 4),
    script!(gateway::a_silent_link_to_a_member_causes_no_error, 2),
    script!(gateway::a_freeze_of_the_only_node_is_only_a_delay, 2),
    script!(gateway::a_freeze_of_all_nodes_is_only_a_delay, 8),
    script!(gateway::a_client_whose_reply_is_held_is_not_idle, 4),
    script!(gateway::a_client_that_leaves_gets_its_last_replies, 4),
    script!(gateway::a_script_that_meets_a_freeze_runs_to_its_end, 4),
    script!(
        gateway::a_timeout_that_passes_in_a_freeze_causes_no_error,
        4
    ),
    script!(
        gateway::a_node_that_is_cut_off_sends_its_cluster_clients_away,
        4
    ),
    script!(
        gateway::a_node_that_returns_acknowledges_no_message_that_is_lost,
        4
    ),
    script!(
        gateway::requests_over_several_slots_are_serializable_while_slots_move,
        24
    ),
    script!(gateway::a_failed_gateway_keeps_no_slot_reserved, 4),
    script!(
        gateway::a_write_that_waits_for_a_failed_node_holds_up_no_other_slot,
        4
    ),
    script!(gateway::xread_begins_with_the_last_id_at_its_arrival, 2),
    script!(gateway::impatient_clients_never_read_an_old_value, 24),
    script!(
        gateway::a_pipeline_that_has_timed_out_undoes_no_later_write,
        8
    ),
    script!(isolation::a_total_partition_causes_no_failover, 32),
    script!(isolation::a_frozen_node_keeps_its_keys, 8),
    script!(isolation::old_keys_never_return_after_the_wait, 2),
    script!(join::a_new_node_has_one_slot_until_clients_can_know_it, 2),
    script!(paths::a_node_steps_aside_while_its_path_is_cut, 3),
    script!(paths::a_crash_is_no_broken_path, 2),
    script!(paths::all_nodes_know_of_a_distant_voter, 1),
    script!(paths::freezes_do_not_use_up_the_wait_for_a_node, 1),
    script!(migration::a_source_crashes_at_each_step_of_a_migration, 20),
    script!(migration::a_target_crashes_at_each_step_of_a_migration, 20),
    script!(
        migration::the_leader_crashes_at_each_step_of_a_migration,
        20
    ),
    script!(operator::no_step_of_an_operator_costs_a_current_copy, 6),
    script!(
        partitions::a_majority_serves_all_slots_without_the_minority,
        2
    ),
    script!(
        partitions::a_majority_serves_all_slots_without_the_leader,
        2
    ),
    script!(partitions::a_node_that_cannot_send_is_replaced, 2),
    script!(partitions::a_node_that_cannot_receive_is_replaced, 4),
    script!(partitions::a_leader_that_cannot_send_is_replaced, 2),
    script!(
        partitions::a_node_cut_off_only_from_the_leader_keeps_serving,
        2
    ),
    script!(
        partitions::a_node_that_reaches_only_one_voter_does_not_flap,
        2
    ),
    script!(recovery::returning_voters_join_the_recovered_cluster, 6),
    script!(recovery::isolated_voters_join_the_recovered_cluster, 15),
    script!(recovery::two_concurrent_recoveries_end_in_one_cluster, 6),
    script!(recovery::recovery_fails_while_a_leader_exists, 6),
    script!(recovery::a_recovery_keeps_the_copies_of_the_survivor, 2),
    script!(
        recovery::a_recovered_leader_waits_a_whole_lease_after_its_announcement,
        2
    ),
    script!(
        recovery::the_last_voter_recovers_the_cluster_with_its_keys,
        4
    ),
    script!(
        replacements::replacements_in_a_row_keep_the_quorum_and_all_keys,
        3
    ),
    script!(replicas::no_key_is_lost_with_a_node, 4),
    script!(replicas::no_key_is_lost_with_two_nodes_at_once, 4),
    script!(replicas::no_key_is_lost_with_a_quick_restart, 4),
    script!(
        replicas::an_unreachable_replica_leaves_the_in_sync_members,
        4
    ),
    script!(restarts::any_nodes_restart_together_with_their_keys, 14),
    script!(restarts::a_restart_of_all_nodes_moves_no_slot, 4),
    script!(
        restarts::two_of_three_nodes_serve_after_a_restart_and_a_crash,
        2
    ),
    script!(returns::a_return_costs_what_has_changed, 32),
    script!(
        returns::a_return_leaves_equal_copies_after_writes_in_flight,
        16
    ),
    script!(
        returns::a_return_leaves_equal_copies_after_a_flush_or_purge,
        32
    ),
    script!(
        returns::a_return_leaves_equal_copies_after_a_second_failover,
        8
    ),
    script!(
        returns::a_return_leaves_equal_copies_after_delayed_writes,
        8
    ),
    script!(returns::a_return_leaves_equal_copies_after_an_overflow, 8),
    script!(scale::many_nodes_form_a_cluster_and_are_quiet_when_idle, 1),
    script!(scale::a_crash_among_30_nodes_makes_few_tables, 1),
    script!(
        sick_machines::no_key_is_lost_with_a_sick_node_that_loses_packets,
        8
    ),
    script!(
        sick_machines::no_key_is_lost_with_a_sick_node_whose_network_is_full,
        4
    ),
    script!(
        sick_machines::a_sick_leader_declares_no_healthy_node_dead,
        6
    ),
    script!(sick_machines::a_distant_node_steps_aside, 16),
    script!(sick_machines::a_crash_is_noticed_beside_a_slow_voter, 4),
    script!(
        sick_machines::a_leader_without_a_quorum_prevents_no_election,
        4
    ),
    script!(sick_machines::a_sick_node_stays_aside_until_it_is_well, 12),
    script!(
        sick_machines::a_sick_node_steps_aside_when_its_network_is_full,
        2
    ),
    script!(
        sick_machines::nothing_changes_if_all_nodes_are_equally_sick,
        4
    ),
    script!(sick_machines::slightly_sick_machines_cause_no_failover, 8),
    script!(sick_machines::a_leader_is_elected_with_sick_disks, 8),
    script!(slow_network::a_slow_and_lossy_network_causes_no_failover, 2),
    script!(stopped_copies::a_returning_copy_is_repaired_in_place, 2),
    script!(
        stopped_copies::an_owner_without_its_copy_waits_for_a_stopped_member,
        8
    ),
];
