"""Serves moto's AWS API on a loopback port, with two faults and a view of its instances and security groups."""

import io
import json
import logging
import sys
import threading

from moto.core import DEFAULT_ACCOUNT_ID
from moto.ec2.models import ec2_backends
from moto.server import DomainDispatcherApplication, create_backend_app
from werkzeug import Request, Response, run_simple

NO_CAPACITY = """<Response><Errors><Error><Code>InsufficientInstanceCapacity</Code>
<Message>This type is sold out.</Message></Error></Errors></Response>"""
moto = DomainDispatcherApplication(create_backend_app)
ec2 = ec2_backends[DEFAULT_ACCOUNT_ID]["eu-central-1"]
subnet = ec2.get_default_subnets()["eu-central-1a"]
properties = {
    "aws.hanse.dev/image": next(iter(ec2.amis)),
    "aws.hanse.dev/subnet": subnet.id,
}
launches = []


def view():
    instances = [
        {"id": each.id, "state": each.state, "groups": [group.id for group in each.dynamic_group_list]}
        for each in ec2.all_instances()
    ]
    sources = {
        group.id: [rule.source_group.get("GroupId") or rule.ip_range for rule in group.ingress_rules]
        for group in ec2.describe_security_groups()
        if group.name != "default"
    }
    return {"properties": properties, "instances": instances, "launches": launches, "sources": sources}


def serve(environ, respond):
    if environ["PATH_INFO"] == "/view":
        return Response(json.dumps(view()))(environ, respond)
    request = Request(environ)
    body, form = request.get_data(), request.form.to_dict()
    environ["wsgi.input"] = io.BytesIO(body)
    if form.get("Action") != "RunInstances":
        return moto(environ, respond)
    if "sold-out" in form.values():
        return Response(NO_CAPACITY, 500)(environ, respond)
    response = moto(environ, respond)
    launches.append(form)
    if "unanswered" in form.values():
        threading.Event().wait()
    return response


logging.getLogger("werkzeug").setLevel(logging.ERROR)
run_simple("127.0.0.1", int(sys.argv[1]), serve, threaded=True)
