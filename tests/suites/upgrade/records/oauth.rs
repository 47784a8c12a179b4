//! OAuth tokens and codes of the ingress, and each way in which one stops being valid.

use callboard_tests::http::{TestResponse, request};

use super::ingress::{ANONYMOUS, call, deploy};
use super::registry::text;
use crate::installation::Installation;
use crate::notes::Notes;

/// Each proxy has one policy, and is named after what it does.
async fn deploy_proxies(site: &Installation) {
    let policy = |operation: &str, settings: &str| {
        format!("<OAuthV2 name='OAuth'><Operation>{operation}</Operation>{settings}</OAuthV2>")
    };
    let issuing = "<ExpiresIn>86400000</ExpiresIn><GenerateResponse/>";
    let grants = "<SupportedGrantTypes><GrantType>password</GrantType>\
        <GrantType>authorization_code</GrantType></SupportedGrantTypes>\
        <AppEndUser>request.formparam.username</AppEndUser>";
    let named = "<Tokens><Token type='accesstoken'>request.formparam.token</Token></Tokens>";

    for (name, policy) in [
        (
            "token",
            policy("GenerateAccessToken", &format!("{issuing}{grants}")),
        ),
        ("code", policy("GenerateAuthorizationCode", issuing)),
        ("refresh", policy("RefreshAccessToken", issuing)),
        ("invalidate", policy("InvalidateToken", named)),
        ("revoke", "<RevokeOAuthV2 name='OAuth'/>".to_owned()),
        ("verify", policy("VerifyAccessToken", "")),
    ] {
        deploy(site, name, &[("OAuth", &policy)]).await;
    }
    // The ingress loads deployments in their order.
    deploy(site, "loaded", &[]).await;
    call(site, "/loaded", ANONYMOUS).await;
}

pub async fn write(site: &Installation, notes: &mut Notes) {
    deploy_proxies(site).await;

    for user in ["valid", "invalidated", "revoked", "stolen", "refreshed"] {
        let login = format!("grant_type=password&username={user}&password=any");
        let tokens = post(site, notes, "token", &login).await.expect(200).json();
        notes.set(
            &format!("{user} access token"),
            text(&tokens["access_token"]),
        );
        notes.set(
            &format!("{user} refresh token"),
            text(&tokens["refresh_token"]),
        );
    }

    let token = format!("token={}", notes.get("invalidated access token"));
    post(site, notes, "invalidate", &token).await.expect(200);
    post(site, notes, "revoke", "enduser_id=revoked")
        .await
        .expect(200);
    refresh(site, notes, "refreshed").await.expect(200);
    // The second use of a refresh token revokes all tokens of its login.
    let tokens = refresh(site, notes, "stolen").await.expect(200).json();
    notes.set("stolen access token", text(&tokens["access_token"]));
    refresh(site, notes, "stolen").await.expect(400);

    let query = format!("response_type=code&client_id={}", notes.get("consumer key"));
    let redirect = request(site.ingress(), "GET", &format!("/code?{query}"));
    let redirect = redirect.send().await.expect(302);
    let location = redirect.header("location").expect("a redirect");
    let (_, code) = location.split_once("code=").expect("a code");
    notes.set("authorization code", code);
}

pub async fn check(site: &Installation, notes: &Notes) {
    let bearer = |user| format!("Bearer {}", notes.get(&format!("{user} access token")));
    call(site, "/verify", ("authorization", &bearer("valid"))).await;
    for user in ["invalidated", "revoked", "stolen"] {
        let verify =
            request(site.ingress(), "GET", "/verify").header("authorization", &bearer(user));
        assert_eq!(verify.send().await.status, 401, "{user}");
    }

    refresh(site, notes, "valid").await.expect(200);
    refresh(site, notes, "refreshed").await.expect(400);
    let code = notes.get("authorization code");
    let exchange = format!("grant_type=authorization_code&code={code}");
    post(site, notes, "token", &exchange).await.expect(200);
}

async fn refresh(site: &Installation, notes: &Notes, user: &str) -> TestResponse {
    let token = notes.get(&format!("{user} refresh token"));
    let form = format!("grant_type=refresh_token&refresh_token={token}");
    post(site, notes, "refresh", &form).await
}

/// Sends a form to a proxy, with the credentials of the developer's app.
async fn post(site: &Installation, notes: &Notes, proxy: &str, form: &str) -> TestResponse {
    let key = notes.get("consumer key");
    let secret = notes.get("consumer secret");
    request(site.ingress(), "POST", &format!("/{proxy}"))
        .header("content-type", "application/x-www-form-urlencoded")
        .body(format!("{form}&client_id={key}&client_secret={secret}"))
        .send()
        .await
}
