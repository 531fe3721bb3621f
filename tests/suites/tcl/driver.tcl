# Runs one file of Valkey's suite in its mode for external servers. `run` starts it in the folder of the sources, and
# passes its settings in the variables DRIVER_*.
#
# Each `start_server` block gets a new server. An error ends only the test or the block in which it occurs.

proc read_file {path} {
    set file [open $path]
    set text [read $file]
    close $file
    return $text
}

# Replaces parts of the body of one of the suite's procedures.
proc patch {name replacements} {
    set parameters {}
    foreach parameter [info args $name] {
        if {[info default $name $parameter value]} {
            lappend parameters [list $parameter $value]
        } else {
            lappend parameters $parameter
        }
    }
    proc $name $parameters [string map $replacements [info body $name]]
}

# The end of the helper would start the suite's own runner.
set ::driver_helper [read_file tests/test_helper.tcl]
eval [string range $::driver_helper 0 [string last "\nif \{\$::client\} \{" $::driver_helper]]
set ::test_server_fd [open $::env(DRIVER_EVENTS) w]

proc send_data_packet {events status data {elapsed 0}} {
    puts $events "$status [binary encode hex [encoding convertto utf-8 [string range $data 0 2000]]]"
    flush $events
}

# A block runs even if the server lacks one of its parameters. Its server is new, and not that of the block around it.
patch run_external_server_test {
    {r config set $param $val} {catch {r config set $param $val}}
    {r flushall} {send_data_packet $::test_server_fd port $::port}
    {lpop ::servers} {lindex $::servers end}
}
if {$::env(DRIVER_ALL_BLOCKS)} {
    patch tags_acceptable {{$::external &&} {0 &&}}
}

proc wait_for_server {} {
    wait_for_condition 3000 20 {![catch {close [socket $::host $::port]}]} else {
        error "the server has not started"
    }
}

set ::driver_pids {}
rename start_server suite_start_server
proc start_server {options args} {
    set tags $::tags
    set depth [llength $::servers]
    set block_tags [expr {[dict exists $options tags] ? [string map {\" ""} [dict get $options tags]] : ""}]
    if {![tags_acceptable [concat $tags $block_tags] reason]} return

    incr ::port
    set folder [file join $::env(DRIVER_FOLDER) $::port]
    file mkdir $folder
    set pid [exec {*}[split $::env(DRIVER_SERVER) \n] --port $::port --dir $folder >& $folder/log &]
    lappend ::driver_pids $pid
    wait_for_server
    if {[catch {uplevel 1 [list suite_start_server $options {*}$args]} error]} {
        send_data_packet $::test_server_fd err $error
    }
    catch {exec kill -KILL $pid}
    set ::driver_pids [lrange $::driver_pids 0 end-1]
    set ::tags $tags
    set ::servers [lrange $::servers 0 $depth-1]
    # `run` needs the port of the server in use.
    if {$depth > 0} {
        send_data_packet $::test_server_fd port [srv 0 port]
    }
}

set ::driver_clients {}
rename valkey suite_valkey
proc valkey {args} {
    set client [uplevel 1 [list suite_valkey {*}$args]]
    lappend ::driver_clients $client
    return $client
}

# A failed test may leave blocked clients, which would take the elements of later tests, unread replies, and settings.
proc clean_up_after_failure {clients} {
    # The test may have suspended a server, which would never answer.
    foreach pid $::driver_pids {
        catch {exec kill -CONT $pid}
    }
    foreach client $clients {
        if {$client ne [srv 0 client]} {
            catch {$client close}
            # The block may close it again.
            proc $client {method args} {
                if {$method ne "close"} {error "the client was closed after a failed test"}
            }
        }
    }
    if {[catch {r echo in-step} reply] || $reply ne "in-step"} {
        reconnect
    }
    r client tracking off
    r client unpause
    r config set maxmemory 0
}

rename test suite_test
proc test {args} {
    set failures $::num_failed
    set first_client [llength $::driver_clients]
    uplevel 1 [list suite_test {*}$args]
    if {$::num_failed != $failures} {
        catch {clean_up_after_failure [lrange $::driver_clients $first_client end]}
    }
}

set ::curfile tests/$::env(DRIVER_FILE).tcl
eval [string map [split $::env(DRIVER_REPLACEMENTS) \n] [read_file $::curfile]]
