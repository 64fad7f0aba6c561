"""AWS's device SDK against two units and a regional node.

Usage: aws_sdk.py PORT PORT ADMIN
"""

import json
import os
import queue
import sys
import urllib.request

import awsiot
from awscrt import mqtt, mqtt5, mqtt_request_response
from awsiot import iotjobs as jobs
from awsiot import iotshadow as shadow

FIRST, SECOND, ADMIN = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
CAR, WAIT = {"thing_name": "car"}, 30
OPTIONS = mqtt_request_response.ClientOptions(4, 4, WAIT)


def http(path, body=None):
    data = body and json.dumps(body).encode()
    headers = {"content-type": "application/json", "authorization": "Bearer " + os.environ["ADMIN_KEY"]}
    request = urllib.request.Request(f"http://{ADMIN}{path}", data, headers)
    return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request))


def stream(create, request):
    events, states = queue.Queue(), queue.Queue()
    events.stream = create(request, awsiot.ServiceStreamOptions(events.put, states.put))
    events.stream.open()
    states.get(timeout=WAIT)
    return events


def code(future):
    return future.exception().modeled_error.code


def report(client, fields, **more):
    return client.update_shadow(shadow.UpdateShadowRequest(state=shadow.ShadowState(reported=fields), **CAR, **more))


def at_first_unit():
    connection = mqtt.Connection(mqtt.Client(), "127.0.0.1", FIRST, "one", username="car", password="right")
    connection.connect().result()
    client, worker = shadow.IotShadowClientV2(connection, OPTIONS), jobs.IotJobsClientV2(connection, OPTIONS)
    deltas = stream(client.create_shadow_delta_updated_stream, shadow.ShadowDeltaUpdatedSubscriptionRequest(**CAR))
    request = jobs.NextJobExecutionChangedSubscriptionRequest(**CAR)
    offers = stream(worker.create_next_job_execution_changed_stream, request)
    assert code(client.get_shadow(shadow.GetShadowRequest(**CAR))) == 404
    assert report(client, {"version": 1, "doors": {"left": "open"}}).result().version == 1
    assert [code(report(client, {}, version=7)), code(report(client, {"a": "x" * 9000}))] == [409, 413]
    http("/things/car/shadow", {"state": {"desired": {"version": 2}}})
    assert deltas.get(timeout=WAIT).state == {"version": 2}
    http("/api/v1/jobs", {"id": "update", "role": "bus", "document": {"version": 2}})
    assert offers.get(timeout=WAIT).execution.job_document == {"version": 2}
    started = worker.start_next_pending_job_execution(jobs.StartNextPendingJobExecutionRequest(**CAR))
    assert started.result().execution.status == "IN_PROGRESS"
    connection.disconnect().result()


def at_second_unit():
    login = mqtt5.ConnectPacket(client_id="two", username="car", password="right")
    connection = mqtt5.Client(mqtt5.ClientOptions("127.0.0.1", SECOND, connect_options=login))
    connection.start()
    client, worker = shadow.IotShadowClientV2(connection, OPTIONS), jobs.IotJobsClientV2(connection, OPTIONS)
    changes = stream(client.create_shadow_updated_stream, shadow.ShadowUpdatedSubscriptionRequest(**CAR))
    assert client.get_shadow(shadow.GetShadowRequest(**CAR)).result().state.delta == {"version": 2}
    report(client, {"version": 2, "doors": None}).result()
    assert changes.get(timeout=WAIT).current.state.reported == {"version": 2}
    named = {"shadow_name": "seat", **CAR}
    client.update_named_shadow(shadow.UpdateNamedShadowRequest(state=shadow.ShadowState(desired={"a": [1]}), **named)).result()
    assert client.delete_named_shadow(shadow.DeleteNamedShadowRequest(**named)).result().version == 1
    [running] = worker.get_pending_job_executions(jobs.GetPendingJobExecutionsRequest(**CAR)).result().in_progress_jobs
    done = {"job_id": running.job_id, "status": "SUCCEEDED", "include_job_execution_state": True, **CAR}
    assert code(worker.update_job_execution(jobs.UpdateJobExecutionRequest(expected_version=9, **done))) == "VersionMismatch"
    assert worker.update_job_execution(jobs.UpdateJobExecutionRequest(**done)).result().execution_state.version_number == 3
    assert worker.describe_job_execution(jobs.DescribeJobExecutionRequest(job_id="$next", **CAR)).result().execution is None
    connection.stop()


at_first_unit()
at_second_unit()
