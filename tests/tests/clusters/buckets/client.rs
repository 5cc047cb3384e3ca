//! Transfers that stall or break, and the sources of credentials.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::object_store::{Fault, Request};
use caskade_tests::{run, tools};
use serde_json::json;

use super::{Scene, answer, refused, with_store};

/// Returns a command that takes a second without progress for a stall, and tries this often.
fn impatient(scene: &Scene, words: &str, tries: u32) -> Result<Command> {
    let mut command = scene.command(words)?;
    command.env("CASKCTL_S3_STALL_MS", "1000").env("AWS_MAX_ATTEMPTS", tries.to_string());
    Ok(command)
}

#[test]
fn stalled_transfer_is_repeated_and_given_up_and_a_slow_one_is_not() {
    with_store(async |scene| {
        scene.fail("PUT", "/files/", vec![Fault::Silence]);
        answer(0, run(impatient(scene, "upload old URL", 6)?).await?)?;
        scene.fail("GET", "/files/", vec![Fault::StalledContent, Fault::Silence]);
        answer(0, run(impatient(scene, "download first URL", 6)?).await?)?;
        scene.fail("GET", "/files/", vec![Fault::StalledContent]);
        refused(impatient(scene, "download second URL", 1)?, "timeout").await?;
        ensure!(!scene.path("second/1.json").exists());
        // Each try would take longer than the limit.
        scene.store.disturb(|request| {
            request.is("GET", "1.json").then(|| Fault::SlowContent(150, Duration::from_millis(10)))
        });
        answer(0, run(impatient(scene, "list URL", 6)?).await?).map(drop)
    });
}

#[test]
fn failures_that_pass_are_retried_with_a_bound_and_others_are_named() {
    with_store(async |scene| {
        scene.store.demand_checksums();
        scene.fail("PUT", "/files/", vec![Fault::error(400, "RequestTimeout"), Fault::FlippedContent]);
        scene.run(0, "upload old URL").await?;
        scene.fail(
            "GET",
            "/files/",
            vec![Fault::error(503, "SlowDown"), Fault::CutContent, Fault::FlippedContent],
        );
        scene.run(0, "verify URL").await?;
        scene.fail("PUT", ".json", vec![Fault::LostAnswer]);
        ensure!(scene.run(0, "upload old s3://backups/lost").await?["number"] == 1);
        ensure!(scene.numbers("s3://backups/lost").await? == [1]);
        // A store without conditional writes.
        scene.fail("PUT", ".json", vec![Fault::error(501, "NotImplemented")]);
        scene.run(0, "upload old s3://backups/plain").await?;

        let seen = scene.fail("GET", "/files/", vec![Fault::error(500, "InternalError"); 9]);
        let mut command = scene.command("verify URL")?;
        command.env("AWS_MAX_ATTEMPTS", "2");
        refused(command, "in 2 tries").await?;
        ensure!(seen.load(Ordering::SeqCst) == 2);
        let seen = scene.fail("GET", "/files/", vec![Fault::error(403, "AccessDenied"); 9]);
        scene.refused("verify URL", "AccessDenied").await?;
        ensure!(seen.load(Ordering::SeqCst) == 1);
        let moved = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-3</Region></Error>";
        scene.fail("GET", "", vec![Fault::Answer(400, moved.to_owned())]);
        scene.refused("list URL", "set AWS_REGION=eu-west-3").await?;
        scene.refused("list s3://other/app", "NoSuchBucket").await
    });
}

#[test]
fn prefix_may_have_any_characters() {
    with_store(async |scene| {
        let place = "s3://backups/a b+c&d=%41?#ü/x";
        for words in ["upload old", "verify", "purge --keep 1", "download new"] {
            let mut command = scene.command(words)?;
            command.arg(place);
            answer(0, run(command).await?)?;
        }
        ensure!(scene.store.get("a b+c&d=%41?#ü/x/1.json").is_some(), "{:?}", scene.store.list(""));
        ensure!(scene.numbers("new").await? == [1]);
        Ok(())
    });
}

/// Answers as STS, and as the services of a container and of an instance. Each key names its source; those of
/// the container expire in a minute, and are numbered.
fn issue_credentials(request: &Request, issued: &AtomicUsize) -> Option<Fault> {
    let in_json = |key: &str, expiry: String| {
        let mut issued = json!({ "AccessKeyId": key, "SecretAccessKey": "s", "Token": "t" });
        (issued["Code"], issued["Expiration"]) = ("Success".into(), expiry.into());
        issued
    };
    let after = |seconds| (jiff::Timestamp::now() + Duration::from_secs(seconds)).to_string();
    let text = match request.path.as_str() {
        "/" => {
            let is_signed = request.headers.get("authorization").is_some_and(|it| it.contains("=base/"));
            let action = if is_signed { "AssumeRole" } else { "AssumeRoleWithWebIdentity" };
            format!(
                "<{action}Response><{action}Result><Credentials><AccessKeyId>{action}00000000</AccessKeyId>\
                 <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
                 <Expiration>{}</Expiration></Credentials></{action}Result></{action}Response>",
                after(3600)
            )
        }
        "/container" => {
            in_json(&format!("container{}", issued.fetch_add(1, Ordering::SeqCst)), after(60)).to_string()
        }
        "/denied" => return Some(Fault::error(403, "AccessDenied")),
        "/latest/api/token" => "token".to_owned(),
        "/latest/meta-data/iam/security-credentials/" => "role".to_owned(),
        "/latest/meta-data/iam/security-credentials/role" => in_json("instance", after(3600)).to_string(),
        _ => return None,
    };
    Some(Fault::Answer(200, text))
}

/// Returns `backup list` without the credentials of the tests, and with these variables.
fn listing(scene: &Scene, variables: &[(&str, &str)]) -> Result<Command> {
    let mut command = scene.command("list URL")?;
    command
        .env_remove("AWS_ACCESS_KEY_ID")
        .env_remove("AWS_SECRET_ACCESS_KEY")
        .envs(variables.iter().copied());
    Ok(command)
}

#[test]
fn credentials_are_those_of_the_first_source_and_are_renewed() {
    with_store(async |scene| {
        scene.run(0, "upload old URL").await?;
        let (issued, endpoint, home) = (AtomicUsize::new(0), scene.store.endpoint(), scene.store.home());
        scene.store.disturb(move |request| issue_credentials(request, &issued));
        let (role, token) = ("arn:aws:iam::123456789012:role/backup", home.join("token"));
        fs::write(&token, "identity")?;
        let config = format!(
            "[profile base]\nregion = eu-west-3\nendpoint_url = {endpoint}\n\
             [profile own]\naws_access_key_id = own\naws_secret_access_key = s\nservices = mine\n\
             endpoint_url = {endpoint}/wrong\n[services mine]\ns3 =\n  endpoint_url = {endpoint}\n\
             [profile role]\nrole_arn = {role}\nsource_profile = base\n"
        );
        fs::write(home.join("config"), config)?;
        fs::write(
            home.join("credentials"),
            "\u{feff}[base]\r\naws_access_key_id=base\r\naws_secret_access_key=s\r\n",
        )?;
        let (container, denied) = (format!("{endpoint}/container"), format!("{endpoint}/denied"));
        let (instance, token) = (("AWS_EC2_METADATA_DISABLED", "false"), token.to_str().context("no text")?);
        let cases: [(&[_], &[_]); 7] = [
            (
                &[("AWS_ACCESS_KEY_ID", "mine"), ("AWS_SECRET_ACCESS_KEY", "s"), ("AWS_PROFILE", "base")],
                &["=mine/"],
            ),
            (&[("AWS_PROFILE", "base"), ("AWS_ENDPOINT_URL", "")], &["=base/", "/eu-west-3/s3/"]),
            (&[("AWS_PROFILE", "own"), ("AWS_ENDPOINT_URL", "")], &["=own/"]),
            (&[("AWS_PROFILE", "role")], &["=AssumeRole0"]),
            (&[("AWS_ROLE_ARN", role), ("AWS_WEB_IDENTITY_TOKEN_FILE", token)], &["=AssumeRoleWithWeb"]),
            (
                &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &container), instance],
                &["=container0/", "=container1/"],
            ),
            (&[instance], &["=instance/"]),
        ];
        for (variables, expected) in cases {
            scene.store.requests();
            answer(0, run(listing(scene, variables)?).await?).with_context(|| format!("{variables:?}"))?;
            let requests =
                scene.store.requests().into_iter().filter(|request| request.is("GET", "/backups/"));
            let signed: String = requests.filter_map(|mut it| it.headers.remove("authorization")).collect();
            ensure!(expected.iter().all(|part| signed.contains(part)), "{variables:?}: {signed}");
        }
        // A source that fails is not passed over for another identity.
        refused(listing(scene, &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &denied), instance])?, "container")
            .await?;
        refused(listing(scene, &[("AWS_PROFILE", "typo"), instance])?, "no profile typo").await?;
        refused(listing(scene, &[])?, "needs credentials").await?;
        ensure!(scene.store.requests().iter().all(|request| request.path == "/denied"));
        // Most machines have no metadata service, and must not wait for it in many tries.
        let seen = scene.fail("PUT", "/latest/api/token", vec![Fault::LostAnswer; 9]);
        refused(listing(scene, &[instance])?, "no credentials").await?;
        ensure!(seen.load(Ordering::SeqCst) == 1);
        Ok(())
    });
}

#[test]
fn profile_with_the_virtual_style_names_the_bucket_in_the_host() {
    with_store(async |scene| {
        let config = "[default]\ns3 =\n  max_queue_size = 9\n  addressing_style = virtual\n";
        fs::write(scene.store.home().join("config"), config)?;
        // Nothing listens there, so the error shows the URL.
        let mut command = scene.command("list URL")?;
        command.env("AWS_ENDPOINT_URL", "http://localhost:1").env("AWS_MAX_ATTEMPTS", "1");
        refused(command, "http://backups.localhost:1").await
    });
}

#[test]
fn profile_gives_its_identity_in_each_form_that_the_tools_of_aws_read() {
    const KEYS: &str = "aws_access_key_id = mine\naws_secret_access_key = s\n";
    with_store(async |scene| {
        scene.run(0, "upload old URL").await?;
        let other = format!("[default]\n{}", KEYS.replace("mine", "other"));
        let (named, by_default) = (("AWS_PROFILE", "a b"), ("AWS_DEFAULT_PROFILE", "a b"));
        let cases: [(_, String, &[_]); 10] = [
            ("credentials", format!("[default]\n{KEYS}").replace("mine", "\"mine\""), &[]),
            ("credentials", "[default]\nAWS_ACCESS_KEY_ID=mine\nAWS_Secret_Access_Key=s".into(), &[]),
            ("config", format!("[profile default]\n{KEYS}{other}"), &[]),
            ("credentials", format!("{other}[a b]\n{KEYS}"), &[by_default]),
            ("credentials", format!("{other}[a b]\n{KEYS}"), &[named, ("AWS_DEFAULT_PROFILE", "default")]),
            ("config", format!("{other}[profile  \"a b\"] # mine\n{KEYS}"), &[named]),
            ("credentials", format!("{other}[default]\n{KEYS}"), &[]),
            ("credentials", format!("[default]\n{KEYS}").replace('\n', " ; note\n\t"), &[]),
            ("credentials", format!("[default]\n{KEYS}").replace('\n', "\r").replace(" =", ":"), &[]),
            ("config", format!("[default]\n{KEYS}s3 =\n  aws_access_key_id = nested\noutput =\n"), &[]),
        ];
        for (file, text, variables) in cases {
            let wide = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.clone().into_bytes(), wide] {
                fs::write(scene.store.home().join(file), bytes)?;
                answer(0, run(listing(scene, variables)?).await?).context(text.clone())?;
                let signed =
                    scene.store.requests().pop().and_then(|mut it| it.headers.remove("authorization"));
                ensure!(signed.as_ref().is_some_and(|it| it.contains("=mine/")), "{text}: {signed:?}");
            }
            fs::remove_file(scene.store.home().join(file))?;
        }
        for (text, reason) in [
            (KEYS, "line 1 is in no section"),
            ("[a b]\naws_access_key_id mine", "line 2 is no setting"),
            ("[a b]\naws_secret_access_key = s", "no credentials from the profile a b"),
            ("# [a b]\n[profile a b]", "no profile a b"),
        ] {
            fs::write(scene.store.home().join("credentials"), text)?;
            refused(listing(scene, &[named])?, reason).await?;
        }
        Ok(())
    });
}

/// Returns `backup list` on a machine that has a role, with the profile `it` of this text.
fn listing_as(scene: &Scene, config: &str) -> Result<Command> {
    let issued = AtomicUsize::new(0);
    scene.store.disturb(move |request| issue_credentials(request, &issued));
    scene.store.requests();
    fs::write(scene.store.home().join("config"), format!("[profile it]\n{config}"))?;
    listing(scene, &[("AWS_PROFILE", "it"), ("AWS_EC2_METADATA_DISABLED", "false")])
}

#[test]
fn profile_that_cannot_be_used_is_refused_by_its_setting_before_any_request() {
    with_store(async |scene| {
        let role = "role_arn = arn:aws:iam::123456789012:role/backup\nsource_profile = base\n";
        let keys = "[profile base]\naws_access_key_id = base\naws_secret_access_key = s";
        for (config, reason) in [
            ("login_session = arn:aws:iam::123456789012:user/ann".to_owned(), "it has login_session"),
            (format!("{role}[profile base]\nlogin_session = ann"), "export-credentials --profile base"),
            (format!("mfa_serial = arn:aws:iam::123456789012:mfa/ann\n{role}{keys}"), "it has mfa_serial"),
            ("web_identity_token_file = token".to_owned(), "without role_arn"),
            ("sso_role_name = backup".to_owned(), "without sso_session"),
            ("credential_process = echo 'open".to_owned(), "a quote that is not closed"),
        ] {
            refused(listing_as(scene, &config)?, reason).await?;
            ensure!(scene.store.requests().is_empty(), "{config}");
        }
        let mut command = listing_as(scene, "")?;
        command.env("AWS_WEB_IDENTITY_TOKEN_FILE", "token");
        refused(command, "set AWS_ROLE_ARN").await
    });
}

#[test]
fn source_profile_gives_its_keys_and_a_process_gets_the_words_of_a_shell() {
    with_store(async |scene| {
        scene.run(0, "upload old URL").await?;
        let role = "role_arn = arn:aws:iam::123456789012:role/backup\n";
        let base = "aws_access_key_id = base\naws_secret_access_key = s\nmfa_serial = unused\n";
        let printf = tools::Tool::find("printf")?;
        let process = format!(
            r#"credential_process = '{}' '{{"Version": 1, "AccessKeyId": "%s", "SecretAccessKey": "s"}}'"#,
            printf.path().display()
        );
        for (config, key, roles) in [
            (
                format!("{role}source_profile = base\n[profile base]\n{base}{role}source_profile = base"),
                "=AssumeRole0",
                1,
            ),
            (format!(r#"{process} 'a#'"b"\c"#), "=a#bc/", 0),
            (format!("{role}source_profile = base\n[profile base]\n{process} base"), "=AssumeRole0", 1),
        ] {
            answer(0, run(listing_as(scene, &config)?).await?).context(config.clone())?;
            let requests = scene.store.requests();
            let signed = requests.last().and_then(|request| request.headers.get("authorization"));
            ensure!(signed.is_some_and(|it| it.contains(key)), "{config}: {signed:?}");
            ensure!(requests.iter().filter(|request| request.path == "/").count() == roles, "{config}");
        }
        Ok(())
    });
}
