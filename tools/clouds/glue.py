"""The schema registry of AWS Glue, by its API reference. A new version of a schema is pending at first, as Glue checks it later."""

import json
import uuid
from typing import Any

from aws import Aws
from web import RefusedError, Request, Response

REGISTRY = "shop"


def exception(name: str, message: str = "") -> Response:
    return 400, {"__type": name, "Message": message}


class Glue:
    def __init__(self, aws: Aws) -> None:
        self.aws = aws
        # The versions of all schemas, by their ids.
        self.versions: dict[str, dict[str, Any]] = {}
        self.is_compatible = True

    def add(self, name: str, data_format: str, definition: str, status: str) -> str:
        version_id = str(uuid.uuid5(uuid.NAMESPACE_OID, name + definition))
        arn = f"arn:aws:glue:{self.aws.region}:123456789012:schema/{REGISTRY}/{name}"
        fields = {"SchemaName": name, "SchemaArn": arn, "DataFormat": data_format, "SchemaDefinition": definition, "Status": status}
        self.versions[version_id] = fields | {"SchemaVersionId": version_id}
        return version_id

    def find_by_number(self, body: dict[str, Any]) -> dict[str, Any] | None:
        place, wanted = body["SchemaId"], body["SchemaVersionNumber"]
        own = [
            version
            for version in self.versions.values()
            if (REGISTRY, version.get("SchemaName")) == (place["RegistryName"], place["SchemaName"])
        ]
        number = len(own) if wanted.get("LatestVersion") else wanted["VersionNumber"]
        return own[number - 1] | {"VersionNumber": number} if 1 <= number <= len(own) else None

    def answer(self, request: Request) -> Response:
        try:
            self.aws.verify_headers(request, "glue")
        except RefusedError as refusal:
            return exception("AccessDeniedException", str(refusal))
        action, body = request.headers["x-amz-target"].removeprefix("AWSGlue."), json.loads(request.body)
        if action == "PutSchemaVersionMetadata":
            return 200, {}
        if action == "GetRegistry":
            return (200, {}) if body["RegistryId"]["RegistryName"] == REGISTRY else exception("EntityNotFoundException")
        if action == "GetSchemaVersion":
            version = self.versions.get(body["SchemaVersionId"]) if "SchemaVersionId" in body else self.find_by_number(body)
            return (200, version) if version else exception("EntityNotFoundException", "Schema version is not found.")

        place = body.get("SchemaId") or body["RegistryId"] | {"SchemaName": body["SchemaName"]}
        name, definition = place["SchemaName"], body["SchemaDefinition"]
        former = [version for version in self.versions.values() if version["SchemaName"] == name]
        if place["RegistryName"] != REGISTRY:
            return exception("EntityNotFoundException", "Registry is not found.")
        if action == "CreateSchema":
            if former:
                return exception("AlreadyExistsException")
            return 200, {"SchemaVersionId": self.add(name, body["DataFormat"], definition, "AVAILABLE"), "SchemaVersionStatus": "AVAILABLE"}
        if not former:
            return exception("EntityNotFoundException", "Schema is not found.")
        if same := [version for version in former if version["SchemaDefinition"] == definition]:
            return 200, same[0]
        if action == "GetSchemaByDefinition":
            return exception("EntityNotFoundException", "Schema version is not found.")
        version_id = self.add(name, former[0]["DataFormat"], definition, "AVAILABLE" if self.is_compatible else "FAILURE")
        return 200, {"SchemaVersionId": version_id, "Status": "PENDING"}
