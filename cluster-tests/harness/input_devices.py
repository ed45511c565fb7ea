"""Operates the console with the mouse, or by keyboard alone."""

from playwright.sync_api import expect

MAX_TAB_PRESSES = 40


class Pointer:
    """Operates the console with the mouse. Text fields and the file picker do not count as clicks."""

    def __init__(self, console):
        self.console, self.activations = console, 0

    def activate(self, name, role="button"):
        self.activations += 1
        self.console.click(name, role)

    def type(self, label, text):
        self.console.fill(label, text)


class Keyboard(Pointer):
    """Operates the console with Tab, Enter and Space. Never sets the focus directly."""

    def tab_to(self, control, key="Tab"):
        expect(control).to_be_attached()
        for _ in range(MAX_TAB_PRESSES):
            if control.evaluate("control => control.matches(':focus-visible')"):
                assert control.evaluate("control => control.checkVisibility({opacityProperty: true})")
                return
            self.console.page.keyboard.press(key)
        raise AssertionError(f"{MAX_TAB_PRESSES} presses of Tab did not reach {control}")

    def activate(self, name, role="button"):
        self.activations += 1
        self.tab_to(self.console.active.get_by_role(role, name=name, exact=True).first)
        self.console.page.keyboard.press("Space" if role == "checkbox" else "Enter")

    def type(self, label, text):
        self.tab_to(self.console.field(label))
        self.console.page.keyboard.type(text)
