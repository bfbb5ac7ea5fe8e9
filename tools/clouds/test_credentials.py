"""The chain of credentials: who lists a bucket, for a table and for the checkpoint store, in a terminal and on a server."""

import json

from aws import ACCOUNT, WEB_TOKEN
from rig import Rig
from tokens import GOOGLE_ACCOUNT, PROJECTED_TOKEN
from web import serve

INSTANCE = ", 'storage.credentials' = 'instance'"


def table(path, more=""):
    return f"CREATE TABLE t (n INT) WITH ('connector' = 'file', 'path' = '{path}', 'format' = 'json'{more}); INSERT INTO t VALUES (1);"


def store(location):
    return f"SET 'checkpoint_store' = '{location}'; CREATE TABLE t (n INT) WITH ('connector' = 'blackhole'); INSERT INTO t VALUES (1);"


TABLE, STORE = table("s3://lake/t/"), store("s3://state/shop")


class CredentialsRig(Rig):
    def setUp(self):
        super().setUp()
        self.environment |= {"AWS_ENDPOINT_URL": serve(self.aws.answer_s3, self.tls()), "AWS_REGION": self.aws.region}
        self.web_identity = {"AWS_ROLE_ARN": f"{ACCOUNT}:role/irsa", "AWS_WEB_IDENTITY_TOKEN_FILE": self.write("web-token", WEB_TOKEN)}

    def write_profiles(self):
        printed = self.aws.user("printed")
        script = json.dumps({"Version": 1, "AccessKeyId": printed.id, "SecretAccessKey": printed.secret})
        self.write(".aws/credentials", f"[default]\n{self.aws.user('default').profile()}\n[ann]\n{self.aws.user('ann').profile()}")
        profiles = {
            "admin": f"role_arn = {ACCOUNT}:role/admin\nsource_profile = ann\nexternal_id = x1",
            "chained": f"role_arn = {ACCOUNT}:role/inner\nsource_profile = admin\nrole_session_name = s1",
            "circle": f"role_arn = {ACCOUNT}:role/a\nsource_profile = round",
            "round": f"role_arn = {ACCOUNT}:role/b\nsource_profile = circle",
            "machine": f"role_arn = {ACCOUNT}:role/admin\ncredential_source = Ec2InstanceMetadata",
            "program": f"credential_process = /bin/cat {self.write('printed.json', script)}",
        }
        self.write(".aws/config", "".join(f"[profile {name}]\n{settings}\n" for name, settings in profiles.items()))

    def reader(self, text, *arguments, **variables):
        """The principal that lists the only bucket of `text`, or else the failure."""
        self.aws.readers.clear()
        self.tokens.readers.clear()
        [target] = self.check(text, *arguments, **variables)
        self.identity = target["identity"]
        return target["failures"] or ", ".join(set(self.aws.readers + self.tokens.readers))


class Aws(CredentialsRig):
    def test_variables_and_a_web_identity_come_before_any_profile(self):
        self.write_profiles()
        key = self.aws.user("variables")
        for text in (TABLE, STORE):
            self.assertEqual(self.reader(text, AWS_PROFILE="ann", **key.variables(), **self.web_identity), "variables")
            self.assertEqual(self.identity, f"the key …{key.id[-4:]} in AWS_ACCESS_KEY_ID")
            self.assertEqual(self.reader(text, AWS_PROFILE="ann", **self.web_identity), "irsa/WebIdentitySession/web")
        self.assertEqual(self.aws.metadata_requests, [])

    def test_a_table_follows_profiles_and_assumes_roles(self):
        self.write_profiles()
        self.assertEqual(self.reader(TABLE), "default")
        for profile, principal in {
            "ann": "ann",
            "admin": "admin/highwater/ann/x1",
            "chained": "inner/s1/admin",
            "program": "printed",
        }.items():
            self.assertEqual(self.reader(TABLE, AWS_PROFILE=profile), principal)
        chosen = table("s3://lake/t/", f", 's3.profile' = 'ann', 's3.role-arn' = '{ACCOUNT}:role/lake'")
        self.assertEqual(self.reader(chosen, **self.aws.user("variables").variables()), "lake/highwater/ann")
        self.assertIn("sts:AssumeRole", self.reader(chosen.replace("role/lake", "role/forbidden")))
        self.assertIn("circle", self.reader(TABLE, AWS_PROFILE="circle"))
        self.assertIn("does not exist", self.reader(TABLE, AWS_PROFILE="nobody"))

    def test_a_table_asks_a_metadata_service_only_when_it_is_told_to(self):
        self.assertIn("there are no credentials", self.reader(TABLE, **self.pod_identity()))
        self.write_profiles()
        self.assertIn("asks a metadata service", self.reader(TABLE, AWS_PROFILE="machine"))
        self.assertEqual(self.aws.metadata_requests, [])
        self.assertEqual(self.reader(table("s3://lake/t/", INSTANCE), **self.aws.user("variables").variables()), "machine")
        self.assertRegex(self.reader(table("s3://lake/t/", INSTANCE), **self.pod_identity()), "^pod/")
        self.assertEqual(self.reader(table("s3://lake/t/", f"{INSTANCE}, 's3.profile' = 'machine'")), "admin/highwater/machine")

    def test_the_store_takes_a_profile_only_after_the_role_of_its_machine(self):
        self.write_profiles()
        self.assertEqual(self.reader(STORE, AWS_PROFILE="ann"), "machine")
        self.assertRegex(self.reader(STORE, AWS_PROFILE="ann", **self.pod_identity()), "^pod/")
        self.assertEqual(self.reader(STORE, AWS_PROFILE="ann", AWS_EC2_METADATA_DISABLED="true"), "ann")
        self.aws.has_instance_role = False
        self.assertEqual(self.reader(STORE, AWS_PROFILE="admin"), "admin/highwater/ann/x1")


class AwsWithoutMachine(CredentialsRig):
    def setUp(self):
        super().setUp()
        self.environment["AWS_EC2_METADATA_DISABLED"] = "true"

    def test_a_program_may_be_named_in_the_credentials_file(self):
        self.write_profiles()
        self.write(".aws/credentials", f"[default]\ncredential_process = /bin/cat {self.folder}/printed.json\n")
        self.assertEqual([self.reader(TABLE), self.reader(STORE)], ["printed", "printed"])

    def test_a_profile_of_aws_login_is_refused_with_a_way_to_use_it(self):
        self.write(".aws/config", f"[default]\nlogin_session = {ACCOUNT}:user/ann\n")
        self.assertRegex(self.reader(TABLE), "aws login.*export-credentials --profile default")

    def test_an_outage_of_the_issuer_is_retried_and_not_blamed_on_the_trust_policy(self):
        self.aws.issuer_outages = 1
        [target] = self.check(TABLE, **self.web_identity)
        self.assertEqual(target["failures"], "")
        self.aws.issuer_outages = 1000
        failure = self.reader(TABLE, **self.web_identity)
        self.assertIn("IDPCommunicationError", failure)
        self.assertNotIn("trust policy", failure)

    def test_variables_and_profiles_name_the_token_service(self):
        sts = self.environment.pop("AWS_ENDPOINT_URL_STS")
        self.environment["AWS_ENDPOINT_URL_S3"] = self.environment.pop("AWS_ENDPOINT_URL")
        principal = "irsa/WebIdentitySession/web"
        self.assertEqual(self.reader(TABLE, AWS_ENDPOINT_URL=sts, **self.web_identity), principal)
        for settings in (f"endpoint_url = {sts}", f"services = own\n[services own]\nsts =\n  endpoint_url = {sts}"):
            self.write(".aws/config", f"[default]\n{settings}\n")
            self.assertEqual(self.reader(TABLE, **self.web_identity), principal)

    def test_a_bucket_is_at_the_endpoint_of_the_profile_that_has_its_keys(self):
        self.write(".aws/config", f"[default]\nendpoint_url = {self.environment.pop('AWS_ENDPOINT_URL')}\n{self.aws.user('ann').profile()}")
        self.assertEqual([self.reader(TABLE), self.reader(STORE)], ["ann", "ann"])


class OtherClouds(CredentialsRig):
    def federation(self, source):
        recipe = {"type": "external_account", "audience": "pool", "subject_token_type": "urn:ietf:params:oauth:token-type:jwt"}
        text = json.dumps(recipe | {"token_url": f"{self.google}/v1/token", "credential_source": source})
        return {"GOOGLE_APPLICATION_CREDENTIALS": self.write("federation.json", text)}

    def test_google_takes_a_federation_file_and_the_account_of_its_machine(self):
        self.environment["GOOGLE_BASE_URL"] = serve(self.tokens.answer_bucket, self.tls())
        from_file = self.federation({"file": self.write("projected", PROJECTED_TOKEN)})
        for text in (table("gs://lake/t/"), store("gs://state/shop")):
            self.assertEqual(self.reader(text, **from_file), "federated")
            self.assertEqual(self.identity, "the federation pool")
        self.assertIn("metadata service", self.reader(table("gs://lake/t/"), **self.federation({"url": f"{self.google}/token"})))
        self.assertEqual(self.tokens.metadata_requests, [])
        self.assertEqual(self.reader(table("gs://lake/t/", INSTANCE)), GOOGLE_ACCOUNT)

    def test_azure_takes_a_workload_identity(self):
        endpoint = serve(self.tokens.answer_bucket, self.tls())
        self.environment |= {"AZURE_STORAGE_ACCOUNT_NAME": "shop", "AZURE_STORAGE_ENDPOINT": endpoint, "AZURE_TENANT_ID": "tenant"}
        self.environment |= {"AZURE_CLIENT_ID": "streams", "AZURE_FEDERATED_TOKEN_FILE": self.write("projected", PROJECTED_TOKEN)}
        for text in (table("az://lake/t/", f", 'azure.endpoint' = '{endpoint}'"), store("az://state/shop")):
            self.assertEqual(self.reader(text), "streams")
            self.assertEqual(self.identity, "the workload identity streams")


class Server(CredentialsRig):
    def on_server(self, *allowed, **variables):
        """A function that gives the reader of a table with these options, on a server that allows the addresses of the mocks."""
        (self.folder / "data").mkdir(exist_ok=True)
        addresses = ["--env", "AWS_ENDPOINT_URL*", "--env", "AWS_REGION"]
        port = self.listen("server", "--port", "0", "--dir", "node", "--files", "data", *addresses, *allowed, **variables)

        def reader(options=""):
            [target, store] = self.check(table("s3://lake/t/", options), "--server", f"http://127.0.0.1:{port}")
            self.assertEqual((store["role"], store["failures"]), ("checkpoint store", ""))
            return target["failures"] or self.aws.readers.pop()

        return reader

    def test_a_pipeline_gains_none_of_the_rights_of_its_server(self):
        self.write_profiles()
        reader = self.on_server(**self.aws.user("variables").variables(), **self.web_identity, **self.pod_identity())
        self.assertIn("there are no credentials", reader())
        self.assertIn("--secrets", reader(", 's3.profile' = 'ann'"))
        self.assertIn("there are no credentials", reader(f", 's3.role-arn' = '{ACCOUNT}:role/lake'"))
        self.assertIn("--env HIGHWATER_INSTANCE_CREDENTIALS", reader(INSTANCE))
        self.assertEqual((self.aws.readers, self.aws.metadata_requests), ([], []))

    def test_a_store_that_the_server_cannot_read_is_one_of_the_findings(self):
        self.aws.has_instance_role = False
        (self.folder / "data").mkdir()
        port = self.listen("server", "--port", "0", "--dir", "node", "--files", "data")
        self.assertIn("AWS_ACCESS_KEY_ID", self.reader(STORE, "--server", f"http://127.0.0.1:{port}"))

    def test_a_server_lends_what_its_flags_allow(self):
        self.write_profiles()
        allowed = ["--env", "AWS_*", "--env", "HIGHWATER_INSTANCE_CREDENTIALS", "--secrets", ".aws"]
        reader = self.on_server(*allowed, **self.web_identity, **self.pod_identity())
        self.assertEqual(reader(), "irsa/WebIdentitySession/web")
        self.assertEqual(reader(", 's3.profile' = 'admin'"), "admin/highwater/ann/x1")
        self.assertRegex(reader(INSTANCE), "^pod/")
        self.assertIn("does not let pipelines run a program", reader(", 's3.profile' = 'program'"))
