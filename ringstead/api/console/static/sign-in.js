// The form to sign in. If the password is not enough, it is sent again with a code or a passkey's answer.

import { onSubmit, post } from "./console.js";

const form = document.querySelector("#sign-in");
const usePasskey = form.querySelector("#use-passkey");
let challenge = null;

onSubmit(form, async (values, button) => {
  if (button === usePasskey) {
    const publicKey = PublicKeyCredential.parseRequestOptionsFromJSON(challenge.options);
    values.set("passkey", JSON.stringify(await navigator.credentials.get({ publicKey })));
    values.set("state", challenge.state);
  }
  const answer = await post(form.action, values);
  if (answer.go) return location.assign(answer.go);
  challenge = answer.challenge;
  usePasskey.hidden = !challenge;
  form.querySelector("#second-factor").hidden = false;
  (challenge ? usePasskey : form.elements.code).focus();
});
form.elements.user.focus();
